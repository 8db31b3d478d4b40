package bench

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/e2e"
)

// overStorage returns a function that creates a benchmark client for each caller. The clients call
// the store directly, without gRPC or request batching.
func overStorage(b *testing.B, db *e2e.Database) func(int) cycler {
	b.Helper()
	c := openStore(b, db, storage.GroupLimit{})
	return func(int) cycler { return c }
}

// openStore opens a store and creates the benchmark's queue.
func openStore(b *testing.B, db *e2e.Database, perGroup storage.GroupLimit) storeCycler {
	b.Helper()
	store, err := backends.Open(b.Context(), storage.Config{URL: db.URL, Migrate: true, MaxConns: 16})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = store.Close() })
	q, err := store.CreateQueue(b.Context(), queueName, storage.QueueSettings{
		DefaultLease: 30 * time.Second, MinLease: time.Second, MaxLease: 12 * time.Hour, MaxAttempts: 20,
		Retry:    storage.RetryPolicy{Min: time.Second, Max: time.Hour, Multiplier: 2, Jitter: 0.2},
		Ordering: storage.OrderingSkipDead, CompletedRetention: time.Hour, PerGroup: perGroup,
	}, 0)
	if err != nil {
		b.Fatal(err)
	}
	return storeCycler{store: store, queue: q.ID}
}

type storeCycler struct {
	store storage.Store
	queue int64
	group func() string // if set, returns the group of the next message
}

func (s storeCycler) enqueue(ctx context.Context, n int) error {
	p := storage.EnqueueParams{Messages: make([]storage.NewMessage, n)}
	for i := range p.Messages {
		p.Messages[i] = storage.NewMessage{QueueID: s.queue, Payload: payload, WireBytes: 300}
		if s.group != nil {
			p.Messages[i].GroupKey = s.group()
		}
	}
	_, err := s.store.Enqueue(ctx, p)
	return err
}

func (s storeCycler) claim(ctx context.Context, n int) (batch, error) {
	out, err := s.store.Claim(ctx, storage.ClaimParams{
		QueueID: s.queue, Calls: []storage.ClaimCall{{Max: n, Lease: 30 * time.Second}}, MaxWireBytes: 7 << 19,
	})
	if err != nil {
		return nil, err
	}
	return storeBatch{s.store, out.Calls[0].Messages}, nil
}

type storeBatch struct {
	store storage.Store
	ms    []storage.Claimed
}

func (s storeBatch) size() int { return len(s.ms) }

func (s storeBatch) complete(ctx context.Context) error {
	p := storage.SettleParams{Items: make([]storage.Settlement, len(s.ms))}
	for i, m := range s.ms {
		p.Items[i] = storage.Settlement{Ref: m.Message.Ref, Token: m.Token, Action: storage.ActionComplete}
	}
	out, err := s.store.Settle(ctx, p)
	if err != nil {
		return err
	}
	for _, item := range out.Items {
		if item.Status != storage.ItemApplied {
			return fmt.Errorf("item status %d", item.Status)
		}
	}
	return nil
}
