package postgres

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// pick looks at the next messages of one kind; sql says which.
func (s *Store) pager() core.Pager {
	return core.Pager{TxRows: 500, DryRunRows: 10_000, Now: s.Now, Scan: s.scanTable}
}

// scanTable implements core.Pager.Scan. IDs are positions.
func (s *Store) scanTable(ctx context.Context, t core.Table, f storage.ListMessagesParams, after int64, limit int) (out core.Page, err error) {
	sql := [...]string{core.Completed: s.sql.pickCompleted, core.Dead: s.sql.pickDead, core.Pending: s.sql.pickPending}[t]
	err = s.read(ctx, "scan messages", step{
		sql: sql, args: append(filterArgs(f), after, int64(limit)),
		scan: each(func() { out = core.Page{} }, func(r pgx.Rows) error {
			row := raw(r)
			if matches := row.bool(4); matches {
				out.Rows = append(out.Rows, core.Match{
					ID: row.int(0), Bytes: row.int(1), FinishTime: row.time(2), OrderingKey: row.text(3), BlocksKey: row.bool(5),
				})
			} else {
				out.Last = row.int(0)
			}
			return row.err
		}),
	})
	return out, err
}

// keyedMatches returns the matches that have ordering keys, and those keys as statement arguments.
// With blocking set, it returns only dead messages that block their keys.
func keyedMatches(queueID int32, rows []core.Match, blocking bool) (refs []storage.Ref, keys []any) {
	var names []string
	for _, m := range rows {
		if ref := (storage.Ref{QueueID: queueID, Position: m.ID}); core.Keyed(ref) && (m.BlocksKey || !blocking) {
			refs, names = append(refs, ref), append(names, m.OrderingKey)
		}
	}
	return refs, []any{slices.Repeat([]int32{queueID}, len(names)), names}
}

func (s *Store) lockNamesSQL(free bool) string {
	if free {
		return s.sql.lockNamesFree
	}
	return s.sql.lockNames
}

// keyWait is how long an operator's call waits for an ordering key that somebody has. It holds
// other keys meanwhile, which somebody may wait for in turn.
const keyWait = "SELECT set_config('lock_timeout', '100ms', true)"

// operate runs a statement that moves messages, between the locks of their ordering keys and the
// promotion of those. Who has a key lets it go soon; where one does not, the keys that nobody
// has are enough: lock gives the steps for both. held is that of headsStep.
func (s *Store) operate(ctx context.Context, what string, lock func(free bool) []step, ready *[]int32, held *bool, st step) error {
	steps := func(free bool) []step {
		all := append([]step{{sql: keyWait}}, lock(free)...)
		return append(all, st, s.headsStep(ready, held))
	}
	err := s.write(ctx, what, steps(false)...)
	if hasCode(err, codeLockNotAvailable) {
		err = s.write(ctx, what, steps(true)...)
	}
	return err
}

// counted reads the answer of a statement that moves messages.
func counted(out *storage.BatchResult) func(pgx.Rows) error {
	return one(func(r pgx.Rows) error {
		var n int64
		err := r.Scan(&out.Now, &n)
		out.Count, out.Now = int(n), out.Now.UTC()
		return err
	})
}
