package sqlite

import (
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// maintainBatch limits the rows per transaction, so that Maintain holds the write lock only briefly.
const maintainBatch = 500

// Maintain implements [storage.Maintenance].
func (s *Store) Maintain(ctx context.Context) error {
	// Clear s.busy so that it does not accumulate the ids of deleted queues. A queue that is still
	// in use is added again by its next successful claim.
	s.busy.Clear()
	return errors.Join(s.deleteOldCalls(ctx), s.shrink(ctx))
}

// deleteOldCalls deletes the records of Claim requests that are over an hour old, oldest first. The
// records let a retried request receive its original messages, so a record is kept while any of its
// claims is still held.
func (s *Store) deleteOldCalls(ctx context.Context) error {
	type call struct {
		id      int64
		queueID int64
		held    []byte
	}
	last := int64(0)
	return core.RunSteps(ctx, core.Step{Name: "claim_call", Batch: func(ctx context.Context) (bool, error) {
		var calls []call
		err := s.read(ctx, "maintain claim calls", func(c *session) error {
			return c.each(ctx, qMaintainCalls, args(last, maintainBatch), func(rows *row) error {
				var k call
				err := rows.Scan(&k.id, &k.queueID, &k.held)
				calls = append(calls, k)
				return err
			})
		})
		if err != nil || len(calls) == 0 {
			return false, err
		}
		err = s.writeAlone(ctx, "maintain claim calls", func(txCtx context.Context, c *session) (txAction, error) {
			v := rollback
			for _, k := range calls {
				last = k.id
				live, err := c.anyHeld(txCtx, k.queueID, k.held)
				if err != nil {
					return rollback, err
				}
				if live {
					continue
				}
				if _, err := c.exec(txCtx, qMaintainCallDelete, k.id); err != nil {
					return rollback, err
				}
				v = commit
			}
			return v, nil
		})
		return len(calls) == maintainBatch, err
	}})
}

func (c *session) anyHeld(ctx context.Context, queueID int64, held []byte) (bool, error) {
	for _, h := range core.DecodeClaims(queueID, held) {
		var one int
		err := c.one(ctx, qMaintainLiveToken, args(queueID, h.Ref.Position, h.Token[:]), &one)
		if err == nil {
			return true, nil
		}
		if !errors.Is(err, sql.ErrNoRows) {
			return false, err
		}
	}
	return false, nil
}
