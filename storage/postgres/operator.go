package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// pager returns the core.Pager with which Redrive, Reschedule and Purge process messages in
// batches.
func (s *Store) pager() core.Pager {
	return core.Pager{TxRows: 500, DryRunRows: 10_000, Now: s.Now, Scan: s.scanTable, Details: s.details}
}

// scanTable implements core.Pager.Scan. The ID of each match is the message's position.
func (s *Store) scanTable(ctx context.Context, t core.Table, f storage.ListMessagesParams, after int64, limit int) (out core.Page, err error) {
	sql := [...]string{core.Completed: s.sql["pick_completed"], core.Dead: s.sql["pick_dead"], core.Pending: s.sql["pick_pending"]}[t]
	err = s.read(ctx, "scan messages", step{
		sql: sql, args: append(filterArgs(f), after, int64(limit)),
		scan: scanEach(func() { out = core.Page{} }, func(r pgx.Rows) error {
			row := rawRow(r)
			ref := storage.Ref{QueueID: f.QueueID, Position: row.int(0), Created: row.time(5).UnixMicro()}
			if matches := row.bool(3); !matches {
				out.Last = ref.Position
			} else if core.Requested(&f, ref) {
				out.Rows = append(out.Rows, core.Match{
					ID: ref.Position, CreateTime: row.time(5), Bytes: row.int(1),
					OrderingKey: row.text(2), BlocksKey: row.bool(4),
				})
			}
			return row.err
		}),
	})
	return out, err
}

// details implements core.Pager.Details.
func (s *Store) details(ctx context.Context, _ core.Table, queueID int64, positions []int64, visit func(int64, *storage.Message)) error {
	return s.read(ctx, "read message details", step{
		sql: s.sql["pick_details"], args: []any{queueID, positions},
		scan: scanEach(func() {}, func(r pgx.Rows) (err error) {
			var (
				m       storage.Message
				expire  *time.Time
				encoded column.Encoded
			)
			err = r.Scan(&m.Ref.Position, &m.CreateTime, &m.ReadyTime, &expire, &encoded.Attributes,
				&m.DeadReason, &m.ReasonCode, &m.LastError)
			if err != nil {
				return err
			}
			m.ExpireTime = utc(expire)
			m.Attributes, _, err = encoded.Decode()
			visit(m.Ref.Position, &m)
			return err
		}),
	})
}

func createTimes(rows []core.Match) []time.Time {
	return core.Map(rows, func(m core.Match) time.Time { return m.CreateTime })
}

// keyedMatches returns the messages in rows that have ordering keys. It also returns those ordering
// keys as statement arguments. If blocking is true, it includes only dead messages that block their
// ordering keys.
func keyedMatches(queueID int64, rows []core.Match, blocking bool) (refs []storage.Ref, keys []any) {
	var names []string
	for _, m := range rows {
		if ref := (storage.Ref{QueueID: queueID, Position: m.ID}); core.Keyed(ref) && (m.BlocksKey || !blocking) {
			refs, names = append(refs, ref), append(names, m.OrderingKey)
		}
	}
	return refs, []any{slices.Repeat([]int64{queueID}, len(names)), names}
}

func (s *Store) lockNamesSQL(skipLocked bool) string {
	if skipLocked {
		return s.sql["try_lock_keys_by_name"]
	}
	return s.sql["lock_keys_by_name"]
}

// operatorKeyTimeout keeps lock waits in Redrive, Reschedule and Purge short. These operations lock
// many ordering keys. While they wait for one key, other transactions cannot use the keys that are
// already locked.
const operatorKeyTimeout = "SELECT set_config('lock_timeout', '100ms', true)"

// runWithKeyLocks locks the keys of refs, runs st and then chooses each key's claimable messages,
// all in one transaction. After a lock timeout, it retries once without the keys that other
// transactions have locked.
//
// ready receives the queues in which a message became claimable. *skipped is set if a locked
// message row prevented a change of a key's claimable message. Either pointer may be nil.
func (s *Store) runWithKeyLocks(ctx context.Context, op string, refs []storage.Ref, lock func(skipLocked bool) []step, ready *[]int64, skipped *bool, st step) error {
	steps := func(skipLocked bool) []step {
		all := append([]step{{sql: operatorKeyTimeout}}, lock(skipLocked)...)
		all = append(all, st, s.headsStep(ready, skipped))
		return append(all, s.admitIf(hasMember(refs...), ready)...)
	}
	err := s.write(ctx, op, steps(false)...)
	if hasCode(err, codeLockNotAvailable) {
		err = s.write(ctx, op, steps(true)...)
	}
	return err
}

// scanBatchResult returns a scanner for the time and row count that a redrive, reschedule or purge
// statement returns.
func scanBatchResult(out *storage.BatchResult) func(pgx.Rows) error {
	return scanOne(func(r pgx.Rows) error {
		var n int64
		err := r.Scan(&out.Now, &n)
		out.Count, out.Now = int(n), out.Now.UTC()
		return err
	})
}
