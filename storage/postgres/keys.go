package postgres

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// namedKeys is a list of distinct ordering keys in lock order: by queue, then by name bytes.
type namedKeys []core.Key

// keyNamesArgs lists ordering keys.
type keyNamesArgs struct {
	QueueIDs []int64
	Names    []string
}

func (k namedKeys) args() keyNamesArgs {
	return keyNamesArgs{
		QueueIDs: core.Map(k, func(key core.Key) int64 { return key.QueueID }),
		Names:    core.Map(k, func(key core.Key) string { return key.Name }),
	}
}

// indexes returns, for each message, the 1-based index in k of its ordering key (0 if it has none),
// and whether an earlier one of the messages has that key.
func (k namedKeys) indexes(messages []storage.NewMessage) (which []int32, behind []bool) {
	at := make(map[core.Key]int32, len(k))
	for i, key := range k {
		at[key] = int32(i + 1)
	}

	which = make([]int32, len(messages))
	behind = make([]bool, len(messages))
	seen := make([]bool, len(k)+1)
	for i := range messages {
		if m := &messages[i]; m.OrderingKey != "" {
			n := at[core.Key{QueueID: m.QueueID, Name: m.OrderingKey}]
			which[i] = n
			behind[i] = seen[n]
			seen[n] = true
		}
	}
	return which, behind
}

// withKeys adds steps around the given ones, unless none of refs is keyed. The first
// locks the ordering keys of those messages. The last ones update the head (the one claimable
// message) of each key, and finish the transaction.
func (t *transaction) withKeys(refs []storage.Ref, wait storage.LockWait, steps ...step) []step {
	return t.lockAndPromote(&t.sql.LockKeys, refs, wait, steps)
}

// withFreeKeys is like withKeys but skips ordering keys that other transactions have locked. It
// records the ids of the keys that it did lock in the PostgreSQL setting queuebox.keys. The given
// steps must leave the messages of the other keys unchanged. wait applies to groups and batches.
func (t *transaction) withFreeKeys(refs []storage.Ref, wait storage.LockWait, steps ...step) []step {
	return t.lockAndPromote(&t.sql.TryLockKeys, refs, wait, steps)
}

func (t *transaction) lockAndPromote(lock *statement[lockKeysArgs, none], refs []storage.Ref, wait storage.LockWait, steps []step) []step {
	refs = slices.DeleteFunc(slices.Clone(refs), func(ref storage.Ref) bool { return !core.Keyed(ref) })
	if len(refs) == 0 {
		return steps
	}
	return slices.Concat([]step{lockRefs(lock, refs, wait)}, steps, []step{t.promote()}, t.advanceKeys(refs...), []step{t.finish()})
}

// advancesBound chooses one position in 32, at which the bounds of a key or a group are raised.
// Every update of a key leaves a row version that an old snapshot preserves too, so it must be
// rare. A hash chooses the positions, because those of a key can have any stride.
func advancesBound(position int64) bool {
	h := uint64(position) * 0x9e3779b97f4a7c15
	return ((h^h>>32)*0x9e3779b97f4a7c15)>>59 == 0
}

// advanceKeys returns the step, if any, that raises first_position for the locked keys of the
// completed messages among refs.
func (s *Store) advanceKeys(refs ...storage.Ref) []step {
	var chosen []storage.Ref
	for _, r := range refs {
		if core.Keyed(r) && advancesBound(r.Position) {
			chosen = append(chosen, r)
		}
	}
	if len(chosen) == 0 {
		return nil
	}
	return []step{s.sql.KeyAdvance.exec(newRefsArgs(chosen))}
}

type lockKeysArgs struct {
	refsArgs
	LockTimeout string // in milliseconds; "" leaves lock_timeout unchanged
}

// lockRefs returns a step that locks the ordering keys of refs with the given statement.
func lockRefs(lock *statement[lockKeysArgs, none], refs []storage.Ref, wait storage.LockWait) step {
	return lock.exec(lockKeysArgs{refsArgs: newRefsArgs(refs), LockTimeout: lockTimeoutArg(wait)})
}

type createAndLockArgs struct {
	keyNamesArgs
	LockTimeout string // in milliseconds; "" leaves lock_timeout unchanged
}

// lockOrCreateKeys returns the steps that lock ordering keys and create missing ones. If another
// transaction creates or deletes one of the keys at the same time, the message insert that follows
// fails (see keyConflict), and the transaction is retried. To avoid a second conflict, the retry
// first prevents the deletion of keys and creates the missing keys in a separate statement.
func (s *Store) lockOrCreateKeys(keys namedKeys, wait storage.LockWait) []step {
	names := keys.args()
	create := s.sql.KeyCreate.exec(names)
	create.retryOnly = true
	lock := s.sql.KeyCreateAndLock.exec(createAndLockArgs{keyNamesArgs: names, LockTimeout: lockTimeoutArg(wait)})
	return append(s.blockKeyDeletionOnRetry(wait), create, lock)
}

// blockKeyDeletionOnRetry returns steps that stop SweepKeys from deleting ordering keys until the
// transaction ends. The steps run only when the transaction is retried.
func (s *Store) blockKeyDeletionOnRetry(wait storage.LockWait) []step {
	steps := append(setLockTimeout(wait), s.sql.BlockKeyDeletion.exec(none{}))
	for i := range steps {
		steps[i].retryOnly = true
	}
	return steps
}

// promoteRow names a queue in which a head changed, or else reports a locked message.
type promoteRow struct {
	QueueID int64
	Locked  bool
}

// promote returns a step that updates the head (the one claimable message) of each ordering key
// that the transaction has locked. A head can be a member of a group, so finish must follow.
func (t *transaction) promote() step {
	return t.sql.Promote.each(none{}, nil, func(row *promoteRow) error {
		if row.Locked {
			t.headLocked = true
		} else {
			t.ready = core.Union(t.ready, row.QueueID)
		}
		return nil
	})
}

// waitRow waits until a message row is unlocked. Call it before locking the message's ordering key.
// Waiting with that key locked would block operations on the key's other messages.
func (s *Store) waitRow(ctx context.Context, op string, ref storage.Ref) error {
	return s.write(ctx, op+": wait", s.sql.WaitRow.exec(newRefArgs(ref)))
}

// keyConflict reports whether a message insert failed because its ordering key was created or
// deleted concurrently. The insert signals this by deliberately violating the NOT NULL constraint
// on the stage column.
func keyConflict(err error) bool { return nullColumn(err) == "stage" }

// nullColumn returns the column of a NOT NULL violation, or "" for any other error.
func nullColumn(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == codeNotNullViolation {
		return pg.ColumnName
	}
	return ""
}
