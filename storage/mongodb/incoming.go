package mongodb

import (
	"context"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ListIncoming implements storage.ClientTx. A query outside a transaction has no single snapshot,
// so it can miss a message that commits meanwhile and still find a later one.
func (s *Store) ListIncoming(ctx context.Context, f storage.IncomingFilter) ([]storage.Incoming, error) {
	allQueues := f.Queue == "" && len(f.Keys) == 0
	return s.listIncoming(ctx, allQueues, func(skipped []string) ([]*incoming, error) { return s.findIncoming(ctx, f, skipped) })
}

// CountRefused implements storage.ClientTx. It needs all shards.
func (s *Store) CountRefused(ctx context.Context) (map[string]int64, error) {
	var groups []struct {
		Queue string `bson:"_id"`
		Count int64
	}
	cursor, err := s.collection.Aggregate(ctx, []bson.D{
		doc("$match", doc("task", taskRefused)), doc("$sortByCount", "$queue"), doc("$limit", storage.MaxRefusedQueues),
	}, options.Aggregate().SetHint(indexTask))
	if err == nil {
		err = cursor.All(ctx, &groups)
	}
	counts := map[string]int64{}
	for _, g := range groups {
		counts[g.Queue] = g.Count
	}
	return counts, classify("count refused", err)
}

// ResolveRefused implements storage.ClientTx.
func (s *Store) ResolveRefused(ctx context.Context, p storage.RefusedParams) (storage.RefusedResult, error) {
	return core.ResolveRefused(ctx, &ingestDriver{Store: s}, p)
}
