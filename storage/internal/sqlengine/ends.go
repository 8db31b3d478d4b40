package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	qEndLock       statement = "terminate_lock"
	qDeadCopy      statement = "dead_copy"
	qMessageDelete statement = "message_delete"
)

// deadMove describes a message to move to the dead table.
type burial struct {
	ref    storage.Ref
	state  storage.State // StateDead or StateCancelled
	reason storage.DeadReason
	action storage.Action // zero unless a settlement or revocation ended it
	refund bool           // do not count the last attempt
}

// moveToDead moves messages to the dead table, keeping their last tokens. Their rows and ordering
// keys must be locked. The caller must then call blockKeys and promote.
func (c *session) bury(ctx context.Context, now time.Time, what []burial) error {
	if len(what) == 0 {
		return nil
	}
	rows := make([][]any, len(what))
	ids := make([]int64, len(what))
	for i, b := range what {
		refund := 0
		if b.refund {
			refund = 1
		}
		ids[i] = idOf(b.ref.Position)
		rows[i] = []any{ids[i], b.ref.QueueID, b.state, b.reason, b.action, refund}
	}
	return c.together(
		ctx, matching(qDeadCopy, len(rows), c.list(rows), a("now", c.s.engine.Values.Time(now))), matching(qMessageDelete, len(ids), c.ids(ids)),
	)
}

// execExpect runs a write that must match exactly the given number of rows. Any other count means
// that a precondition, such as an unexpired lease, no longer holds, and the transaction is retried.
func (c *session) exactly(ctx context.Context, q statement, rows int, args ...Arg) error {
	n, err := c.change(ctx, q, args...)
	if err == nil && n != int64(rows) {
		err = errAgain
	}
	return err
}

// termination is the final state of a message that ended without a settlement.
type ending struct {
	ref    storage.Ref
	state  storage.State
	reason storage.DeadReason
}

// terminate moves unclaimed messages that can never be claimed again to the dead table (C18, E7,
// S14). With cancel set, it moves any unclaimed message. It skips rows locked by other transactions
// and messages whose ordering key is not in keys. The caller must promote those keys afterwards.
func (c *session) end(ctx context.Context, refs []storage.Ref, cancel bool, keys lockedKeys) ([]ending, error) {
	if len(refs) == 0 {
		return nil, nil
	}
	rows := make([][]any, len(refs))
	for i, ref := range refs {
		rows[i] = []any{idOf(ref.Position), ref.QueueID}
	}
	var (
		ended []ending
		what  []burial
		heads []died
		now   time.Time
	)
	err := c.each(ctx, qEndLock, args(c.list(rows), a("cancel", cancel)), func(rows *sql.Rows) error {
		var (
			id   int64
			key  sql.NullInt64
			head bool
			at   time.Time
			e    ending
		)
		err := rows.Scan(&id, &e.ref.QueueID, &key, &head, &e.state, &e.reason, &at)
		if err != nil || !keys.has(key) {
			return err
		}
		if at.After(now) {
			now = at
		}
		e.ref.Position = positionOf(id, key.Valid)
		ended = append(ended, e)
		what = append(what, burial{ref: e.ref, state: e.state, reason: e.reason})
		if head && key.Valid && e.state == storage.StateDead {
			heads = append(heads, died{keyID: key.Int64, ref: e.ref})
		}
		return nil
	})
	if err != nil || len(ended) == 0 {
		return nil, err
	}
	if err := c.bury(ctx, now, what); err != nil {
		return nil, err
	}
	return ended, c.block(ctx, heads)
}
