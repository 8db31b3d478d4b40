package sqlengine

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qKeyAdd         statement = "key_add"
	qKeyIDs         statement = "key_ids"
	qKeyNames       statement = "key_names"
	qMessageKeys    statement = "message_keys"
	qKeyLock        statement = "key_lock"
	qKeyTryLock     statement = "key_try_lock"
	qMessageLock    statement = "message_lock"
	qMessageTryLock statement = "message_try_lock"
	qMessageExists  statement = "message_exists"
)

// lockPolicy says how to treat a row that another transaction has locked.
type lockPolicy bool

const (
	// waitLocked waits for the row, up to the connection's lock timeout.
	waitLocked lockPolicy = false
	// skipLocked omits the row from the result.
	skipLocked lockPolicy = true
)

// lockedKeys holds the ordering keys that this transaction has locked.
type lockedKeys struct {
	// ids lists the ids of all locked ordering keys, in lock order.
	ids []int64
	// byName holds the ids of the ordering keys that were requested by name and successfully
	// locked.
	byName map[core.Key]int64
	// byMessage maps message ids to ordering key ids.
	byMessage map[int64]int64
	// skipped holds the ids of the messages whose ordering keys could not be locked.
	skipped map[int64]bool
}

// has reports whether this transaction has locked the given ordering key. A transaction needs that
// lock before it finishes or moves one of the key's messages. The result is true if key is NULL,
// which means that the message has no ordering key.
func (k lockedKeys) has(key sql.NullInt64) bool {
	return !key.Valid || slices.Contains(k.ids, key.Int64)
}

// lockKeys locks the ordering keys of the unfinished messages in refs. Call it before reading
// a key's messages, because anything read before a lock wait may be stale afterwards.
func (c *session) lockKeys(ctx context.Context, refs []storage.Ref, policy lockPolicy) (lockedKeys, error) {
	return c.lockAll(ctx, refs, nil, policy)
}

// lockNames locks ordering keys by name, creating those that do not exist.
func (c *session) lockNames(ctx context.Context, names []core.Key, policy lockPolicy) (lockedKeys, error) {
	return c.lockAll(ctx, nil, names, policy)
}

// lockAll locks the named ordering keys and those of the messages in refs. It sorts both sets
// together, because all transactions must lock ordering keys in the same order to avoid deadlocks.
func (c *session) lockAll(ctx context.Context, refs []storage.Ref, names []core.Key, policy lockPolicy) (lockedKeys, error) {
	k := lockedKeys{byName: make(map[core.Key]int64), byMessage: make(map[int64]int64), skipped: make(map[int64]bool)}
	found := make(map[int64]core.Key)
	if err := c.ensureKeys(ctx, names, k.byName); err != nil {
		return k, err
	}
	for name, id := range k.byName {
		found[id] = name
	}

	if err := c.findKeysOf(ctx, refs, k.byMessage, found); err != nil {
		return k, err
	}

	if err := c.lockSorted(ctx, found, policy, &k); err != nil {
		return k, err
	}

	if policy == skipLocked {
		for name, id := range k.byName {
			if !slices.Contains(k.ids, id) {
				delete(k.byName, name)
			}
		}
		for message, id := range k.byMessage {
			if !slices.Contains(k.ids, id) {
				delete(k.byMessage, message)
				k.skipped[message] = true
			}
		}
		return k, nil
	}

	if len(k.ids) != len(found) {
		// SweepKeys deleted an unused ordering key between the lookup and the lock.
		return k, ErrConflict
	}
	return k, nil
}

// errKeyLocked reports that another transaction has locked a required ordering or idempotency key.
var errKeyLocked = fmt.Errorf("%w: an ordering or idempotency key is locked", storage.ErrLocked)

// withKeyTimeout calls run, a transaction that locks keys, and limits its wait for those locks. If
// timeout is zero, the connection's lock timeout applies. Otherwise withKeyTimeout polls, because
// callers pass shorter timeouts than the database can enforce. It calls run with skipLocked until
// run stops returning errKeyLocked or the timeout has roughly elapsed.
func (s *Store) withKeyTimeout(ctx context.Context, timeout storage.LockWait, run func(policy lockPolicy) error) error {
	if timeout <= 0 {
		return run(waitLocked)
	}

	const maxDelay = 16 * time.Millisecond
	var err error
	for range (retry.Policy{Delay: 2 * time.Millisecond, MaxDelay: maxDelay, MaxRetries: 2 + int(timeout/maxDelay)}).Attempts(ctx) {
		if err = run(skipLocked); !errors.Is(err, errKeyLocked) {
			break
		}
	}
	return err
}

// lockKeyIDs locks ordering keys by id, ignoring those that no longer exist.
func (c *session) lockKeyIDs(ctx context.Context, ids []int64, policy lockPolicy) (lockedKeys, error) {
	var k lockedKeys
	found, err := c.keyNames(ctx, ids)
	if err == nil {
		err = c.lockSorted(ctx, found, policy, &k)
	}
	return k, err
}

// keyNames returns the queue and the name of those rows of ordering_key that exist, by id.
func (c *session) keyNames(ctx context.Context, ids []int64) (map[int64]core.Key, error) {
	found := make(map[int64]core.Key, len(ids))
	if len(ids) == 0 {
		return found, nil
	}
	err := c.each(ctx, qKeyNames, args(c.ids(ids)), func(rows Row) error {
		var id int64
		var n core.Key
		err := rows.Scan(&id, &n.QueueID, &n.Name)
		found[id] = n
		return err
	})
	return found, err
}

// lockSorted locks the given ordering keys in core.CompareKeys order and sets k.ids to those it
// acquired.
func (c *session) lockSorted(ctx context.Context, found map[int64]core.Key, policy lockPolicy, k *lockedKeys) (err error) {
	if len(found) == 0 {
		return nil
	}

	sorted := slices.SortedFunc(maps.Keys(found), func(a, b int64) int {
		return cmp.Or(core.CompareKeys(found[a], found[b]), cmp.Compare(a, b))
	})

	q := qKeyLock
	if policy == skipLocked {
		q = qKeyTryLock
	}
	k.ids, err = c.queryIDs(ctx, q, c.ids(sorted))
	return err
}

// ensureKeys stores the id of each named ordering key in the ids map, creating keys that do not
// exist. If another transaction creates the same key concurrently, ensureKeys returns ErrConflict
// so that this transaction is retried.
func (c *session) ensureKeys(ctx context.Context, names []core.Key, ids map[core.Key]int64) error {
	if len(names) == 0 {
		return nil
	}

	names = core.SortKeys(slices.Clone(names))
	if err := c.findKeys(ctx, names, ids); err != nil {
		return err
	}

	missing := slices.DeleteFunc(names, func(n core.Key) bool {
		_, ok := ids[n]
		return ok
	})
	if len(missing) == 0 {
		return nil
	}

	want := len(ids) + len(missing)
	_, err := c.exec(ctx, qKeyAdd, c.names(missing))
	switch {
	case err != nil && c.store.runner.Duplicate(err):
		return ErrConflict
	case err != nil:
		return err
	}

	if err := c.findKeys(ctx, missing, ids); err != nil {
		return err
	}
	if len(ids) != want {
		return ErrConflict
	}
	return nil
}

// findKeys stores the id of each named ordering key that exists in the ids map, without locking.
func (c *session) findKeys(ctx context.Context, names []core.Key, ids map[core.Key]int64) error {
	return c.each(ctx, qKeyIDs, args(c.names(names)), func(rows Row) error {
		var id int64
		var n core.Key
		err := rows.Scan(&id, &n.QueueID, &n.Name)
		ids[n] = id
		return err
	})
}

func (c *session) names(names []core.Key) Arg {
	rows := make([][]any, len(names))
	for i, n := range names {
		rows[i] = []any{n.QueueID, c.store.engine.Values.NameText(n.Name)}
	}
	return c.list(rows)
}

// findKeysOf looks up the ordering keys of the unfinished messages in refs, without locking. It
// fills two maps: byMessage maps message ids to key ids, and found maps key ids to keys.
func (c *session) findKeysOf(ctx context.Context, refs []storage.Ref, byMessage map[int64]int64, found map[int64]core.Key) error {
	var rows [][]any
	for _, ref := range refs {
		if core.Keyed(ref) {
			rows = append(rows, []any{ref.QueueID, core.IDOf(ref.Position)})
		}
	}
	if len(rows) == 0 {
		return nil
	}

	return c.each(ctx, qMessageKeys, args(c.list(rows)), func(rows Row) error {
		var message, id int64
		var n core.Key
		err := rows.Scan(&message, &id, &n.QueueID, &n.Name)
		byMessage[message] = id
		found[id] = n
		return err
	})
}

// waitRow locks a message, waiting up to the lock timeout. It returns false if the message is
// finished or does not exist. The transaction must not have locked an ordering key.
func (c *session) waitRow(ctx context.Context, ref storage.Ref) (bool, error) {
	return c.selectsMessage(ctx, qMessageLock, ref)
}

// tryRow tries to lock an unfinished message without waiting. It reports whether the row exists and
// whether it acquired the lock.
func (c *session) tryRow(ctx context.Context, ref storage.Ref) (live, locked bool, err error) {
	if locked, err = c.selectsMessage(ctx, qMessageTryLock, ref); err != nil {
		return locked, locked, err
	}
	if locked {
		return true, true, nil
	}

	live, err = c.selectsMessage(ctx, qMessageExists, ref)
	return live, false, err
}

// selectsMessage runs q, which selects a message by queue id and row id, and reports whether it
// found the message that ref identifies. The lowest bit of ref.Position records whether the message
// is keyed (see core.Keyed). If the row contradicts that bit, the result is false.
func (c *session) selectsMessage(ctx context.Context, q statement, ref storage.Ref) (found bool, err error) {
	err = c.each(ctx, q, args(arg("queue_id", ref.QueueID), arg("id", core.IDOf(ref.Position))), func(rows Row) error {
		var keyed bool
		err := rows.Scan(&keyed)
		found = keyed == core.Keyed(ref)
		return err
	})
	return found, err
}
