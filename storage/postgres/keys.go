package postgres

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// namedKeys is a list of distinct ordering keys in lock order: by queue, then by name bytes (D12).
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

// The reasons for which enqueue_ordered parks a message without looking at its key.
const (
	parkedBehind int16 = iota + 1 // an earlier message in the batch has the same ordering key
	parkedCallback
	parkedMember
)

// indexes returns, for each message, the 1-based index in k of its stored key (0 if it has none)
// and the reason to park it, if any.
func (k namedKeys) indexes(messages []storage.NewMessage) (which []int32, parked []int16) {
	at := make(map[core.Key]int32, len(k))
	for i, key := range k {
		at[key] = int32(i + 1)
	}
	which = make([]int32, len(messages))
	parked = make([]int16, len(messages))
	seen := make([]bool, len(k)+1)
	for i := range messages {
		m := &messages[i]
		key := m.Key()
		if key == "" {
			continue
		}
		n := at[core.Key{QueueID: m.QueueID, Name: key}]
		switch {
		case m.AfterGroup != "":
			parked[i] = parkedCallback
		case storage.IsGroup(key):
			parked[i] = parkedMember
		case seen[n]:
			parked[i] = parkedBehind
		}
		which[i] = n
		seen[n] = true
	}
	return which, parked
}

// withKeys adds steps around the given ones. The first locks the keys of the messages in refs (D12).
// The last ones update the head (the one claimable message) of each ordering key and the admitted
// members of each group. If ready is not nil, it receives the queues that gained such a message.
func (s *Store) withKeys(refs []storage.Ref, wait storage.LockWait, ready *[]int64, steps ...step) []step {
	return s.lockAndPromote(&s.sql.LockKeys, refs, wait, ready, steps)
}

// withFreeKeys is like withKeys but skips ordering keys that other transactions have locked. It
// records the ids of the keys that it did lock in the PostgreSQL setting queuebox.keys. The given
// steps must change only the messages of those keys.
func (s *Store) withFreeKeys(refs []storage.Ref, ready *[]int64, steps ...step) []step {
	return s.lockAndPromote(&s.sql.TryLockKeys, refs, 0, ready, steps)
}

func (s *Store) lockAndPromote(lock *statement[lockKeysArgs, none], refs []storage.Ref, wait storage.LockWait, ready *[]int64, steps []step) []step {
	all := make([]step, 0, len(steps)+2)
	all = append(all, lockRefs(lock, refs, wait))
	all = append(all, steps...)
	all = append(all, s.promoteStep(ready))
	return slices.Concat(all, s.advanceKeys(refs...), s.admitIf(hasMember(refs...), ready))
}

// advanceKeys returns the step, if any, that raises first_position for the locked keys of the
// completed messages among refs. Every update of a key leaves a row version that an old snapshot
// preserves too, so only one message in 32 causes one. A hash chooses them, because the positions
// of a key can have any stride.
func (s *Store) advanceKeys(refs ...storage.Ref) []step {
	var chosen []storage.Ref
	for _, r := range refs {
		h := uint64(r.Position) * 0x9e3779b97f4a7c15
		if core.Keyed(r) && ((h^h>>32)*0x9e3779b97f4a7c15)>>59 == 0 {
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
	LockTimeout string // see lockTimeoutArg
}

// lockRefs returns a step that locks the ordering keys of refs with the given statement.
func lockRefs(lock *statement[lockKeysArgs, none], refs []storage.Ref, wait storage.LockWait) step {
	return lock.exec(lockKeysArgs{refsArgs: newRefsArgs(refs), LockTimeout: lockTimeoutArg(wait)})
}

type createAndLockArgs struct {
	keyNamesArgs
	LockTimeout string // see lockTimeoutArg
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

// promoteStep returns a step that updates the head (the one claimable message) of each ordering key
// that the transaction has locked. If ready is not nil, it receives the queues in which a key gained
// a new head.
func (s *Store) promoteStep(ready *[]int64) step { return s.headsStep(ready, nil) }

// promoteRow names a queue in which a head changed, or else reports a locked message.
type promoteRow struct {
	QueueID int64
	Locked  bool
}

// headsStep is like promoteStep, but also sets *skipped if an ordering key's head could not be
// changed because another transaction had locked a message row.
func (s *Store) headsStep(ready *[]int64, skipped *bool) step {
	reset := func() {
		if ready != nil {
			*ready = nil
		}
		if skipped != nil {
			*skipped = false
		}
	}
	return s.sql.Promote.each(none{}, reset, func(row *promoteRow) error {
		if ready != nil && !row.Locked {
			*ready = append(*ready, row.QueueID)
		}
		if skipped != nil && row.Locked {
			*skipped = true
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
