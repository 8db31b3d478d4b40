package mongodb

import (
	"context"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const maxPurgedSettlements = 10 * maintenanceBatch

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BulkResult, error) {
	seen, _ := core.Purgeable(p.Messages)
	return s.changeInBulk(ctx, "purge", p.QueueID, seen, func(t *tx, q *queue, batch []*message) error {
		var ranges []bson.D
		for _, m := range batch {
			m.removed = true
			if m.Settlements > 0 {
				next := storage.Ref{QueueID: q.Queue, Position: m.ID.Key + 1}
				ranges = append(ranges, doc("_id", doc("$gte", settlementID(m.ref(), storage.Token{}), "$lt", settlementID(next, storage.Token{}))))
			}
		}
		if ranges == nil {
			return nil
		}
		// A message can have any number of settlements. Retention deletes those beyond the limit.
		history, err := find[settlement](t.ctx, s, query{index: indexID, limit: maxPurgedSettlements, filter: doc("queue", q.Queue, "$or", ranges)})
		t.deleteRecords(q, stageSettlement, core.Map(history, func(h *settlement) id[[]byte] { return h.ID }))
		return err
	})
}
