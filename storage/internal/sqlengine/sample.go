package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

const (
	qSampleReady     statement = "sample_ready"
	qSampleDelayed   statement = "sample_delayed"
	qSampleDeferred  statement = "sample_deferred"
	qSampleCallbacks statement = "sample_callbacks"
	qSampleKeys      statement = "sample_keys"
)

// SampleQueue implements storage.Inspector.
func (s *Store) SampleQueue(ctx context.Context, p storage.SampleParams) (out storage.QueueSample, err error) {
	queue := arg("queue_id", p.QueueID)
	err = s.read(ctx, "sample queue", func(c *session) (err error) {
		out, err = sqlrows.Sampler{
			Ready: func(maxPriority int32, f sqlrows.RowFunc) error {
				params := args(queue, arg("neg_priority", -int64(maxPriority)), arg("limit", p.Rows))
				return c.each(ctx, qSampleReady, params, func(r Row) error { return f(r.Scan) })
			},
			Delayed: func(f sqlrows.RowFunc) error {
				return c.each(ctx, qSampleDelayed, args(queue, arg("limit", p.Rows)), func(r Row) error { return f(r.Scan) })
			},
			Keys: func(f sqlrows.RowFunc) error {
				return c.each(ctx, qSampleKeys, args(queue, arg("limit", p.Keys)), func(r Row) error { return f(r.Scan) })
			},
			Now: func() (time.Time, error) { return c.now(ctx) },
		}.Sample(p)
		if err != nil {
			return err
		}
		if p.Keys <= 0 {
			return nil
		}
		return c.sampleParked(ctx, p, &out)
	})
	return out, err
}

// sampleParked adds the deferred members of groups and the waiting callbacks to out.
func (c *session) sampleParked(ctx context.Context, p storage.SampleParams, out *storage.QueueSample) error {
	ref := func(m core.Member) storage.Ref {
		return storage.Ref{QueueID: p.QueueID, Position: core.PositionOf(m.ID, true), Created: m.CreateTime.UnixMicro()}
	}
	addCallback := func(row Row) error {
		var (
			m    core.Member
			flow string
		)
		err := row.Scan(&m.ID, &m.CreateTime, &flow)
		out.Callbacks = append(out.Callbacks, storage.SampledCallback{Ref: ref(m), Batch: storage.DecodeFlow(flow).AfterBatch})
		return err
	}

	var deferred []core.Member
	queue := arg("queue_id", p.QueueID)
	err := c.pipeline(ctx,
		queryStep(qSampleDeferred, args(queue, arg("limit", p.Rows)), scanMembers(&deferred)),
		queryStep(qSampleCallbacks, args(queue, arg("limit", p.Keys)), addCallback))
	for _, m := range deferred {
		if m.ReadyTime.After(out.Now) {
			core.AddSampled(out, storage.SampledMessage{Ref: ref(m), State: storage.StatePending, Priority: m.Priority, ReadyTime: m.ReadyTime.UTC()})
		}
	}
	if err != nil {
		return err
	}
	if len(out.Callbacks) == 0 {
		return nil
	}

	records := batchRecords{}
	err = c.pipeline(ctx, records.readStep(c, qBatchRead, core.AwaitedBatches(out.Callbacks)...))
	core.MarkHeld(out.Callbacks, records)
	return err
}
