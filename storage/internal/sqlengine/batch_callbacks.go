package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qBatchDelete     statement = "batch_delete"
	qBatchesWoken    statement = "batches_woken"
	qBatchesNextWake statement = "batches_next_wake"
	qCallbackFind    statement = "callback_find"
	qCallbackLock    statement = "callback_lock"
	qCallbackRelease statement = "callback_release"
)

// maxReleased limits the callbacks of one batch that a transaction releases.
const maxReleased = 10_000

// callback is a locked message that waits for a batch.
type callback struct {
	requeued

	decoded storage.Flow
}

// examinedBatch is the result of examineBatch.
type examinedBatch struct {
	ready []int64
	// progress reports that a callback was released, or that the batch is no longer woken.
	progress bool
	// more reports that there may be more callbacks than one transaction releases.
	more bool
}

// examineBatch releases the callbacks of a batch that are due, or deletes its expired record.
func (s *Store) examineBatch(ctx context.Context, key core.Key) (out examinedBatch, err error) {
	err = s.write(ctx, "release callbacks", func(c *session) (txAction, error) {
		out = examinedBatch{}
		callbacks, err := c.lockCallbacks(ctx, key)
		if err != nil {
			return rollback, err
		}

		if _, err := c.lockGroups(ctx, nil); err != nil {
			return rollback, err
		}
		records, now, err := c.lockBatches(ctx, key)
		if err != nil {
			return rollback, err
		}
		if records[key] == nil {
			return rollback, nil
		}

		incoming, err := c.incomingMembers(ctx, key, records[key], 1)
		if err != nil {
			return rollback, err
		}

		b := records[key]
		waiting := b.Callbacks
		if b.Examine(core.Map(callbacks, func(m *callback) *storage.Flow { return &m.decoded }), incoming > 0, now) {
			out.progress = true
			return commit, c.execExpect(ctx, qBatchDelete, 1, arg("queue_id", key.QueueID), arg("name", s.engine.Values.Name(key.Name)))
		}

		if err := c.saveBatches(ctx, records); err != nil {
			return rollback, err
		}
		if err := c.releaseCallbacks(ctx, callbacks, now); err != nil {
			return rollback, err
		}

		_, err = c.advanceGroups(ctx, nil)
		out.ready = c.ready
		out.progress = b.Callbacks < waiting || !b.WakeTime.Equal(now)
		out.more = waiting-b.Callbacks == maxReleased
		return commit, err
	})
	return out, err
}

// lockCallbacks locks the callbacks that a batch seems about to release, and notes their groups. It
// skips locked ones, for which the batch stays woken.
func (c *session) lockCallbacks(ctx context.Context, key core.Key) (callbacks []*callback, err error) {
	records := batchRecords{}
	if err := c.pipeline(ctx, records.readStep(c, qBatchRead, key)); err != nil {
		return nil, err
	}

	b := records[key]
	if b == nil || !b.Due() {
		return nil, nil
	}

	ids, err := c.queryIDs(ctx, qCallbackFind, arg("queue_id", key.QueueID), arg("name", c.store.engine.Values.Name(key.Name)),
		arg("strict", !b.HoldsStrict()), arg("limit", maxReleased))
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		return nil, nil
	}

	err = c.each(ctx, qCallbackLock, args(c.ids(ids)), func(rows Row) error {
		m := &callback{requeued: requeued{queueID: key.QueueID}}
		err := rows.Scan(m.after(&m.id)...)
		m.decoded = storage.DecodeFlow(m.flow.String)
		c.noteMember(m.queueID, m.ties)
		callbacks = append(callbacks, m)
		return err
	})
	return callbacks, err
}

// releaseCallbacks turns the callbacks that have an outcome into ordinary messages.
func (c *session) releaseCallbacks(ctx context.Context, callbacks []*callback, now time.Time) error {
	var (
		flows    [][]any
		released []requeued
	)
	for _, m := range callbacks {
		if !m.decoded.Waits() {
			flows = append(flows, []any{m.id, m.decoded.Encode()})
			released = append(released, m.requeued)
		}
	}

	if err := c.pipeline(ctx, c.writeSteps(qCallbackRelease, flows)...); err != nil {
		return err
	}
	return c.unpark(ctx, released, now)
}

// sweepBatches examines up to limit batches whose wake time has passed, and updates out. first is
// the earliest wake time of a batch, or zero.
func (s keyDriver) sweepBatches(ctx context.Context, first time.Time, limit int, out *storage.SweepKeysResult) error {
	if first.IsZero() || first.After(out.Now) {
		out.NextWake = core.Earlier(out.NextWake, first)
		return nil
	}

	var keys []core.Key
	err := s.read(ctx, "sweep batches", func(c *session) error {
		keys = nil
		return c.each(ctx, qBatchesWoken, args(arg("now", s.engine.Values.Time(out.Now)), arg("limit", limit)), func(rows Row) error {
			var key core.Key
			err := rows.Scan(&key.QueueID, &key.Name)
			keys = append(keys, key)
			return err
		})
	})
	if err != nil {
		return &storage.StepError{Step: "batches", Err: err}
	}

	var errs []error
	for _, key := range keys {
		s.pace()
		examined, err := s.examineBatch(ctx, key)
		if err != nil {
			errs = append(errs, &storage.StepError{Step: "batches", QueueID: key.QueueID, Err: err})
			if ctx.Err() != nil {
				break
			}
			continue
		}

		out.Ready = core.Union(out.Ready, examined.ready...)
		out.More = out.More || examined.more || (examined.progress && len(keys) == limit)
	}

	var next sql.NullTime
	err = s.read(ctx, "sweep batches", func(c *session) error {
		return c.each(ctx, qBatchesNextWake, nil, func(rows Row) error { return rows.Scan(&next) })
	})
	if err != nil {
		errs = append(errs, &storage.StepError{Step: "batches", Err: err})
	}
	out.NextWake = core.Earlier(out.NextWake, utc(next))
	return errors.Join(errs...)
}
