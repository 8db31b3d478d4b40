package sqlengine

import (
	"context"
	"fmt"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qPurgeCompletedDelete statement = "purge_completed_delete"
	qPurgePendingDelete   statement = "purge_pending_delete"
	qPurgeHistory         statement = "purge_history"
	qPurgeKeysLock        statement = "purge_keys_lock"
	qPurgeKeysExisting    statement = "purge_keys_existing"
	qPurgeKeysDelete      statement = "purge_keys_delete"
)

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (out storage.BulkResult, err error) {
	seen, state := core.Purgeable(p.Messages)
	b := &bulk{op: "purge", queueID: p.QueueID, seen: seen}
	switch state {
	case storage.StateCompleted:
		b.lockRows = qBulkLockCompleted
		b.deleteRows = qPurgeCompletedDelete
	case storage.StateDead, storage.StateCancelled:
		b.lockRows = qBulkLockDead
		b.deleteRows = qDeadDelete
		// Deleting a dead letter that blocks its ordering key can make the key's next message
		// claimable.
		b.deadKeys, err = s.deadKeys(ctx, p.QueueID, seen, func(_ string, blocked bool) bool { return blocked })
		if err != nil {
			return out, err
		}
	default:
		b.lockRows = qBulkLockLive
		b.deleteRows = qPurgePendingDelete
	}

	b.change = func(c *session, locked []lockedMessage, _ lockedKeys, out *storage.BulkResult) (err error) {
		out.Changed, err = c.purge(ctx, b, locked)
		return err
	}

	out, _, err = s.changeInBulk(ctx, b)
	return out, err
}

// purge deletes locked messages with their idempotency keys and settlement history. It returns the
// messages that it deleted.
func (c *session) purge(ctx context.Context, b *bulk, locked []lockedMessage) ([]storage.Ref, error) {
	locked, err := c.purgeIdempotencyKeys(ctx, b.queueID, locked)
	if err != nil {
		return nil, err
	}
	if len(locked) == 0 {
		return nil, nil
	}

	for _, m := range locked {
		if m.State == storage.StateDead {
			c.batches.Forget(b.queueID, storage.DecodeFlow(m.ties.flow.String))
		} else if b.lockRows == qBulkLockLive {
			c.noteEnd(b.queueID, m.ties, storage.StateCancelled)
		}
	}

	ids := messageIDs(seenMessages(locked))
	if _, err := c.exec(ctx, qPurgeHistory, arg("queue_id", b.queueID), c.ids(ids)); err != nil {
		return nil, err
	}

	n, err := c.exec(ctx, b.deleteRows, arg("queue_id", b.queueID), c.ids(ids))
	if err == nil && int(n) != len(ids) {
		err = fmt.Errorf("purge: locked %d messages but deleted %d", len(ids), n)
	}
	return core.Refs(seenMessages(locked)), err
}

// purgeIdempotencyKeys deletes the messages' idempotency keys and returns the messages that can now
// be deleted. It omits a message whose key another transaction has locked, because a transaction
// that has locked messages must not wait for a key.
func (c *session) purgeIdempotencyKeys(ctx context.Context, queueID int64, rows []lockedMessage) ([]lockedMessage, error) {
	var list [][]any
	for _, m := range rows {
		if m.IdempotencyKey != "" {
			list = append(list, []any{queueID, c.store.engine.Values.NameText(m.IdempotencyKey), m.Ref.Position})
		}
	}
	if len(list) == 0 {
		return rows, nil
	}

	locked, err := c.queryIDSet(ctx, qPurgeKeysLock, c.list(list))
	if err != nil {
		return nil, err
	}
	existing, err := c.queryIDSet(ctx, qPurgeKeysExisting, c.list(list))
	if err != nil {
		return nil, err
	}

	list = slices.DeleteFunc(list, func(k []any) bool { return !locked[k[2].(int64)] }) //nolint:forcetypeassert // Built above.
	if len(list) > 0 {
		if _, err := c.exec(ctx, qPurgeKeysDelete, c.list(list)); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(rows, func(m lockedMessage) bool { return existing[m.Ref.Position] && !locked[m.Ref.Position] }), nil
}
