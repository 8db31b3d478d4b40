package sqlengine

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qDeadKeys          statement = "dead_keys"
	qBulkLockLive      statement = "bulk_lock_live"
	qBulkLockCompleted statement = "bulk_lock_completed"
	qBulkLockDead      statement = "bulk_lock_dead"
)

// bulk holds the messages of one bulk operation as they were seen. They are in the same table.
type bulk struct {
	op      string
	queueID int64
	seen    []storage.Message
	// lockRows locks rows of the messages' table. deleteRows, which only Purge sets, deletes them.
	lockRows, deleteRows statement
	// deadKeys holds the keys to lock for dead messages, by position. The keys of unfinished
	// messages are always locked.
	deadKeys map[int64]core.Key
	// change changes the messages that are locked and still as they were seen. It sets the lists
	// of out, whose Now is the time after locking.
	change func(c *session, locked []lockedMessage, keys lockedKeys, out *storage.BulkResult) error
}

// lockedMessage is a message as it was seen, which is locked and unchanged. If it is finished, its
// ties have no key.
type lockedMessage struct {
	storage.Message

	ties ties
}

func seenMessages(locked []lockedMessage) []storage.Message {
	return core.Map(locked, func(m lockedMessage) storage.Message { return m.Message })
}

// messageIDs returns the row id of each message.
func messageIDs(messages []storage.Message) []int64 {
	return core.Map(messages, func(m storage.Message) int64 { return core.IDOf(m.Ref.Position) })
}

// deadKeys returns the ordering keys of dead messages by position, if keep accepts them.
func (s *Store) deadKeys(
	ctx context.Context, queueID int64, seen []storage.Message, keep func(name string, blocked bool) bool,
) (map[int64]core.Key, error) {
	keys := make(map[int64]core.Key)
	keyed := slices.DeleteFunc(slices.Clone(seen), func(m storage.Message) bool { return !core.Keyed(m.Ref) })
	if len(keyed) == 0 {
		return keys, nil
	}

	err := s.read(ctx, "read keys of dead messages", func(c *session) error {
		return c.each(ctx, qDeadKeys, args(arg("queue_id", queueID), c.ids(messageIDs(keyed))), func(rows Row) error {
			var (
				id      int64
				name    string
				blocked bool
			)
			err := rows.Scan(&id, &name, &blocked)
			if err == nil && keep(name, blocked) {
				keys[core.PositionOf(id, true)] = core.Key{QueueID: queueID, Name: name}
			}
			return err
		})
	})
	return keys, err
}

// keyRetry returns the retry policy for operations that find some of their ordering keys locked.
// Such an operation waits between transactions. If it waited inside one, it would keep holding the
// locks that it had already acquired.
func keyRetry() retry.Policy { return retry.Policy{Delay: 20 * time.Millisecond, MaxRetries: 4} }

// changeInBulk locks the batch's keys and messages and calls b.change, in one transaction. It then
// calls promote to update each key's head, the only message of the key that can be claimed.
//
// If another transaction has locked an ordering key, changeInBulk retries a few times and then
// proceeds without that key's messages. If a row lock prevented promote from replacing a head, the
// unpromoted result lists the ordering keys that the caller should pass to promote again.
func (s *Store) changeInBulk(ctx context.Context, b *bulk) (out storage.BulkResult, unpromoted []int64, err error) {
	var ready []int64
	for n := range keyRetry().Attempts(ctx) {
		ready, err = s.change(ctx, b.op, TxBulk, func(c *session) (txAction, error) {
			out = storage.BulkResult{}
			unpromoted = nil
			keys, free, err := c.lockBatchKeys(ctx, b)
			if err != nil {
				return rollback, err
			}

			keyLocked := len(keys.skipped) > 0 || (b.lockRows != qBulkLockLive && len(free) < len(b.seen))
			if keyLocked && n < keyRetry().MaxRetries {
				return rollback, errKeyLocked
			}

			locked, err := c.lockUnchanged(ctx, b, free, keys)
			if err != nil {
				return rollback, err
			}

			out.Now, err = c.now(ctx)
			if err != nil {
				return rollback, err
			}
			if len(locked) == 0 {
				return rollback, nil
			}

			if err := b.change(c, locked, keys, &out); err != nil {
				return rollback, err
			}

			headLocked, err := c.promote(ctx, keys)
			if headLocked {
				unpromoted = keys.ids
			}
			return commit, err
		})
		if !errors.Is(err, errKeyLocked) {
			break
		}
	}
	if err != nil {
		return storage.BulkResult{}, nil, err
	}
	out.Ready = len(ready) > 0
	return out, unpromoted, nil
}

// lockBatchKeys locks those of the batch's keys that are free. It also returns the messages that
// need no other key.
func (c *session) lockBatchKeys(ctx context.Context, b *bulk) (lockedKeys, []storage.Message, error) {
	if b.lockRows == qBulkLockLive {
		keys, err := c.lockKeys(ctx, core.Refs(b.seen), skipLocked)
		return keys, slices.DeleteFunc(slices.Clone(b.seen), func(m storage.Message) bool {
			return keys.skipped[core.IDOf(m.Ref.Position)]
		}), err
	}

	keys, err := c.lockNames(ctx, slices.Collect(maps.Values(b.deadKeys)), skipLocked)
	return keys, slices.DeleteFunc(slices.Clone(b.seen), func(m storage.Message) bool {
		key, needed := b.deadKeys[m.Ref.Position]
		_, locked := keys.byName[key]
		return needed && !locked
	}), err
}

// lockUnchanged locks the given messages, skipping locked rows. It returns those that are still as
// they were seen, up to the limit on the bytes of a transaction.
func (c *session) lockUnchanged(ctx context.Context, b *bulk, seen []storage.Message, keys lockedKeys) ([]lockedMessage, error) {
	if len(seen) == 0 {
		return nil, nil
	}

	scan := scanLockedFinished
	if b.lockRows == qBulkLockLive {
		scan = scanLockedLive
	}

	stored := make(map[storage.Ref]*lockedMessage, len(seen))
	err := c.each(ctx, b.lockRows, args(arg("queue_id", b.queueID), c.ids(messageIDs(seen))), func(rows Row) error {
		m, err := scan(rows)
		m.Ref.QueueID = b.queueID
		m.Ref.Created = m.CreateTime.UnixMicro()
		stored[m.Ref] = &m
		return err
	})

	var unchanged []lockedMessage
	for i := range seen {
		m := stored[seen[i].Ref]
		if m != nil && core.Unchanged(&seen[i], &m.Message) && keys.has(m.ties.key) {
			seenAgain := lockedMessage{Message: seen[i], ties: m.ties}
			seenAgain.OrderingKey = cmp.Or(m.OrderingKey, seen[i].OrderingKey)
			unchanged = append(unchanged, seenAgain)
		}
	}

	n := core.Fit(unchanged, storage.MaxChange, core.TxBytes, func(m *lockedMessage) int64 { return m.PayloadBytes })
	return unchanged[:n], err
}

// scanLockedLive scans a row of bulk_lock_live.
func scanLockedLive(rows Row) (lockedMessage, error) {
	var (
		m       lockedMessage
		id      int64
		claimed sql.NullTime
	)
	err := rows.Scan(m.ties.after(&id, &m.CreateTime, &m.State, &m.Attempt, &claimed, &m.ReadyTime, &m.Blocked)...)
	m.Ref.Position = core.PositionOf(id, m.ties.keyed())
	m.ClaimTime = utc(claimed)
	return m, err
}

// scanLockedFinished scans a row of bulk_lock_completed or bulk_lock_dead.
func scanLockedFinished(rows Row) (lockedMessage, error) {
	var (
		m  lockedMessage
		id int64
	)
	err := rows.Scan(&id, &m.OrderingKey, &m.CreateTime, &m.State, &m.Attempt, &m.FinishTime, &m.ties.group, &m.ties.flow)
	m.Ref.Position = core.PositionOf(id, m.OrderingKey != "" || m.ties.keyed())
	return m, err
}
