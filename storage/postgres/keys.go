package postgres

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// namedKeys is a list of distinct ordering keys in lock order: by queue, then by name bytes (D12).
type namedKeys []core.Key

// columns returns the queue ids and names of the ordering keys as statement arguments.
func (k namedKeys) columns() (ids []int64, names []string) {
	ids, names = make([]int64, len(k)), make([]string, len(k))
	for i := range k {
		ids[i], names[i] = k[i].QueueID, k[i].Name
	}
	return ids, names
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
	which, parked = make([]int32, len(messages)), make([]int16, len(messages))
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
		which[i], seen[n] = n, true
	}
	return which, parked
}

// withKeys adds steps around the given ones. The first locks the keys of the messages in refs (D12).
// The last ones update the head (the one claimable message) of each ordering key and the admitted
// members of each group. If ready is not nil, it receives the queues that gained such a message.
func (s *Store) withKeys(refs []storage.Ref, wait storage.LockWait, ready *[]int64, steps ...step) []step {
	return s.lockAndPromote(s.sql["lock_keys"], refs, wait, ready, steps)
}

// withFreeKeys is like withKeys but skips ordering keys that other transactions have locked. It
// records the ids of the keys that it did lock in the PostgreSQL setting queuebox.keys. The given
// steps must change only the messages of those keys.
func (s *Store) withFreeKeys(refs []storage.Ref, ready *[]int64, steps ...step) []step {
	return s.lockAndPromote(s.sql["try_lock_keys"], refs, 0, ready, steps)
}

func (s *Store) lockAndPromote(lock string, refs []storage.Ref, wait storage.LockWait, ready *[]int64, steps []step) []step {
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
	ids, positions := splitRefs(chosen)
	return []step{{sql: s.sql["key_advance"], args: []any{ids, positions}}}
}

// lockRefs returns a step that locks the ordering keys of refs with the given statement.
func lockRefs(lock string, refs []storage.Ref, wait storage.LockWait) step {
	ids, positions := splitRefs(refs)
	return step{sql: lock, args: []any{ids, positions, lockTimeoutArg(wait)}}
}

// lockOrCreateKeys returns the steps that lock ordering keys and create missing ones. If another
// transaction creates or deletes one of the keys at the same time, the message insert that follows
// fails (see keyConflict), and the transaction is retried. To avoid a second conflict, the retry
// first prevents the deletion of keys and creates the missing keys in a separate statement.
func (s *Store) lockOrCreateKeys(keys namedKeys, wait storage.LockWait) []step {
	ids, names := keys.columns()
	return append(
		s.blockKeyDeletionOnRetry(wait),
		step{sql: s.sql["key_create"], args: []any{ids, names}, retryOnly: true},
		step{sql: s.sql["key_create_and_lock"], args: []any{ids, names, lockTimeoutArg(wait)}},
	)
}

// blockKeyDeletionOnRetry returns steps that stop SweepKeys from deleting ordering keys until the
// transaction ends. The steps run only when the transaction is retried.
func (s *Store) blockKeyDeletionOnRetry(wait storage.LockWait) []step {
	steps := append(setLockTimeout(wait), step{sql: s.sql["block_key_deletion"]})
	for i := range steps {
		steps[i].retryOnly = true
	}
	return steps
}

// promoteStep returns a step that updates the head (the one claimable message) of each ordering key
// that the transaction has locked. If ready is not nil, it receives the queues in which a key gained
// a new head.
func (s *Store) promoteStep(ready *[]int64) step { return s.headsStep(ready, nil) }

// headsStep is like promoteStep, but also sets *skipped if an ordering key's head could not be
// changed because another transaction had locked a message row.
func (s *Store) headsStep(ready *[]int64, skipped *bool) step {
	return step{sql: s.sql["promote"], scan: scanEach(
		func() {
			if ready != nil {
				*ready = nil
			}
			if skipped != nil {
				*skipped = false
			}
		},
		func(r pgx.Rows) error {
			var (
				id     *int64
				locked bool
			)
			err := r.Scan(&id, &locked)
			if ready != nil && id != nil {
				*ready = append(*ready, *id)
			}
			if skipped != nil && locked {
				*skipped = true
			}
			return err
		},
	)}
}

// waitRow waits until a message row is unlocked. Call it before locking the message's ordering key.
// Waiting with that key locked would block operations on the key's other messages.
func (s *Store) waitRow(ctx context.Context, op string, ref storage.Ref) error {
	return s.write(ctx, op+": wait", step{sql: s.sql["wait_row"], args: []any{ref.QueueID, ref.Position}})
}

func splitRefs(refs []storage.Ref) (ids []int64, positions []int64) {
	ids, positions = make([]int64, 0, len(refs)), make([]int64, 0, len(refs))
	for _, r := range refs {
		ids, positions = append(ids, r.QueueID), append(positions, r.Position)
	}
	return ids, positions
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
