package postgres

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BatchResult, error) {
	return s.pager().Purge(ctx, p, s.purge)
}

// purge deletes a batch of messages. Deleting a pending message, or a dead message that blocks its
// ordering key, can make the key's next message claimable. purge therefore locks those ordering
// keys first.
func (s *Store) purge(ctx context.Context, t core.Table, f storage.ListMessagesParams, rows []core.Match) (out storage.BatchResult, err error) {
	st := step{scan: scanBatchResult(&out)}
	switch t {
	case core.Completed:
		st.sql, st.args = s.sql["purge_completed"], []any{f.QueueID, core.MatchIDs(rows), createTimes(rows)}
	case core.Dead:
		st.sql, st.args = s.sql["purge_dead"], matchArgs(f, rows)
	default:
		st.sql, st.args = s.sql["purge_pending"], matchArgs(f, rows)
	}
	var ready []int64
	if refs, keys := keyedMatches(f.QueueID, rows, t != core.Pending); len(refs) == 0 {
		err = s.write(ctx, "purge", st)
	} else {
		err = s.runWithKeyLocks(ctx, "purge", refs, func(skipLocked bool) []step {
			switch {
			case t == core.Dead:
				return []step{{sql: s.lockNamesSQL(skipLocked), args: keys}}
			case skipLocked:
				return []step{lockRefs(s.sql["try_lock_keys"], refs, 0)}
			}
			return []step{lockRefs(s.sql["lock_keys"], refs, 0)}
		}, &ready, nil, st)
	}
	out.Left, out.Ready = len(rows)-out.Count, len(ready) > 0
	return out, err
}

// matchArgs returns the arguments $1 to $11 of a statement that locks rows and rechecks filter f.
func matchArgs(f storage.ListMessagesParams, rows []core.Match) []any {
	f.Refs = core.Map(rows, func(m core.Match) storage.Ref { return storage.Ref{Position: m.ID} })
	return append(filterArgs(f), createTimes(rows))
}
