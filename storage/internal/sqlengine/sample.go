package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

const (
	qSampleReady   statement = "sample_ready"
	qSampleDelayed statement = "sample_delayed"
	qSampleKeys    statement = "sample_keys"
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
		return err
	})
	return out, err
}
