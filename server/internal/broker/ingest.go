package broker

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// ingestPage is the number of rows that a request ingests in one storage call.
const ingestPage = 500

// ingest creates messages from the rows that client transactions have committed (E12), under the
// server's rules for fields, new queues and payload sizes.
func (b *Broker) ingest(ctx context.Context, rows storage.IncomingFilter) (storage.IngestResult, error) {
	p := storage.IngestParams{Rows: rows, Validate: api.ValidateIncoming, MaxPayloadBytes: b.cfg.MaxPayloadBytes}
	p.NewQueue, p.MaxQueues = b.catalog.CreationPolicy()
	res, err := b.db.Ingest(ctx, p)

	// A failed call may have committed part of its work.
	b.recorder.Ingested(ctx, &res)
	for _, q := range res.Created {
		b.access.Audit(ctx, access.Caller{}.As(access.ActCreateQueue), q.Name, nil, "implicit", true)
		b.dispatch.WakeName(q.Name)
	}
	for _, q := range res.Ready {
		b.dispatch.ReadyAt(q.QueueID, q.ReadyTime, res.Now)
	}

	if res.Refused > 0 {
		b.log.ErrorContext(ctx, "refused messages that applications committed in their transactions",
			"count", res.Refused, "remedy", "run queuebox-server refused list")
	}
	return res, err
}

// ingestAll ingests the committed rows that match the filter. It fails with storage.ErrLocked if
// some are still waiting after the timeout, or when ctx ends.
func (b *Broker) ingestAll(ctx context.Context, rows storage.IncomingFilter, timeout time.Duration) error {
	rows.Limit = ingestPage
	deadline := b.now().Add(timeout)

	for first := true; ; first = false {
		res, err := b.ingest(ctx, rows)
		switch {
		case err == nil && !res.Left:
			return nil
		case !first && ctx.Err() != nil: // the backlog has used up the time, not the database
			return ingestionBacklog()
		case err != nil && !errors.Is(err, storage.ErrLocked):
			return err
		case !b.now().Before(deadline):
			return ingestionBacklog()
		case !res.More:
			_ = retry.Sleep(ctx, 2*time.Millisecond) // the next call reports a canceled context
		}
	}
}

// ingestionBacklog returns the error of a request that gave up waiting for earlier rows. It wraps
// storage.ErrLocked, so that a batch retries its other requests without this one.
func ingestionBacklog() error {
	return &storage.CauseError{
		Cause: "messages that client transactions committed with the same key still await ingestion; nothing changed; " +
			"retry later, and run queuebox-server explain to see that backlog",
		Err: storage.ErrLocked,
	}
}

// ingestPreceding ingests the committed rows that share an ordering key with ms, so that ms cannot
// overtake them (O10).
func (b *Broker) ingestPreceding(ctx context.Context, ms []storage.NewMessage, timeout time.Duration) error {
	var keys []storage.OrderingKey
	seen := map[storage.OrderingKey]bool{}
	for i := range ms {
		k := storage.OrderingKey{Queue: ms[i].Queue, QueueID: ms[i].QueueID, Name: ms[i].OrderingKey}
		if k.Name != "" && !seen[k] {
			keys = append(keys, k)
			seen[k] = true
		}
	}

	if len(keys) == 0 {
		return nil
	}
	return b.ingestAll(ctx, storage.IncomingFilter{Keys: keys}, timeout)
}

// referenceTimeout limits how long a lookup waits for its message to be ingested.
const referenceTimeout = 2 * time.Second

// ingestReference ingests the committed row with the given idempotency key, if there is one, so
// that the reference from a transactional enqueue works as soon as the transaction has committed.
// It returns a refused row with that key, if there is one.
func (b *Broker) ingestReference(ctx context.Context, queue, key string) (refused *storage.Incoming, err error) {
	f := storage.IncomingFilter{Queue: queue, IdempotencyKey: key, Limit: 1}
	rows, err := b.db.ListIncoming(ctx, f)
	if err != nil {
		return nil, err
	}

	if len(rows) > 0 {
		wanted := f
		if r := rows[0]; r.OrderingKey != "" {
			wanted = storage.IncomingFilter{Keys: []storage.OrderingKey{{Queue: queue, QueueID: r.QueueID, Name: r.OrderingKey}}}
		}
		if err := b.ingestAll(ctx, wanted, referenceTimeout); err != nil {
			return nil, err
		}
	}

	f.Refused = true
	rows, err = b.db.ListIncoming(ctx, f)
	if err != nil {
		return nil, err
	}
	if len(rows) > 0 {
		refused = &rows[0]
	}
	return refused, nil
}

// afterClientSettlements records the settlements of client transactions, and stops tracking their
// leases.
func (b *Broker) afterClientSettlements(ctx context.Context, marks []storage.AppliedMark) {
	b.recorder.Finished(ctx, marks)
	for _, m := range marks {
		b.forgetLeases(m.Ref)
	}
}
