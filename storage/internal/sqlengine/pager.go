package sqlengine

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qPickPageCompleted statement = "pick_page_completed"
	qPickPageDead      statement = "pick_page_dead"
	qPickPagePending   statement = "pick_page_pending"
	qPickCompleted     statement = "pick_completed"
	qPickDead          statement = "pick_dead"
	qPickPending       statement = "pick_pending"
)

// tableSQL holds, for each core.Table, the statements that Redrive, Reschedule and Purge use.
//
//	nextIDs: lists the next page of message ids
//	match:   applies the filter to those ids
//	tryLock: locks the matching rows, skipping any that are already locked
//	purge:   deletes the locked rows
var tableSQL = [...]struct{ nextIDs, match, tryLock, purge statement }{
	core.Completed: {qPickPageCompleted, qPickCompleted, qPurgeCompletedLock, qPurgeCompletedDelete},
	core.Dead:      {qPickPageDead, qPickDead, qPurgeDeadLock, qDeadDelete},
	core.Pending:   {qPickPagePending, qPickPending, qPurgePendingLock, qPurgePendingDelete},
}

func (s *Store) pager() core.Pager {
	return core.Pager{TxRows: 250, DryRunRows: 5000, Now: s.Now, Scan: s.scanTable, Details: s.details}
}

// scanTable implements core.Pager.Scan. The after argument and the returned IDs are values of the
// table's id column, not storage.Ref positions.
func (s *Store) scanTable(ctx context.Context, t core.Table, f storage.ListMessagesParams, after int64, limit int) (out core.Page, err error) {
	filter, err := filterArgs(s.engine.Values, f)
	if err != nil {
		return out, err
	}
	err = s.read(ctx, "scan messages", func(c *session) (err error) {
		out = core.Page{}
		ids := core.NextIDs(core.Map(core.Positions(f.Refs), core.IDOf), after, limit)
		if len(f.Refs) == 0 {
			ids, err = c.queryIDs(ctx, tableSQL[t].nextIDs, arg("queue_id", f.QueueID), arg("after", after), arg("limit", limit))
		}
		if err != nil || len(ids) == 0 {
			return err
		}
		if len(ids) == limit {
			out.Last = ids[limit-1]
		}
		return c.each(ctx, tableSQL[t].match, append(filter, c.ids(ids)), func(rows Row) error {
			var m core.Match
			err := rows.Scan(&m.ID, &m.CreateTime, &m.OrderingKey, &m.Bytes, &m.BlocksKey)
			ref := storage.Ref{QueueID: f.QueueID, Position: core.PositionOf(m.ID, m.OrderingKey != ""), Created: m.CreateTime.UnixMicro()}
			if core.Requested(&f, ref) {
				out.Rows = append(out.Rows, m)
			}
			return err
		})
	})
	return out, err
}

// details implements core.Pager.Details.
func (s *Store) details(ctx context.Context, t core.Table, queueID int64, ids []int64, visit func(int64, *storage.Message)) error {
	filter, err := filterArgs(s.engine.Values, storage.ListMessagesParams{QueueID: queueID})
	if err != nil {
		return err
	}
	var q statement
	switch t {
	case core.Completed:
		q = qListCompletedByID
	case core.Dead:
		q = qListDeadByID
	default:
		q = qListLiveByID
	}
	return s.read(ctx, "read message details", func(c *session) error {
		scan := scanFinished
		if t == core.Pending {
			scan = c.scanVisible
		}
		return c.each(ctx, q, append(filter, c.ids(ids), arg("payload", false)), func(rows Row) error {
			m, err := scan(rows)
			visit(core.IDOf(m.Ref.Position), &m)
			return err
		})
	})
}

// keyRetry returns the retry policy for operations that find some of their ordering keys locked.
// Such an operation waits between transactions. If it waited inside one, it would keep holding the
// locks that it had already acquired.
func keyRetry() retry.Policy { return retry.Policy{Delay: 20 * time.Millisecond, MaxRetries: 4} }

// changePage changes one batch of messages in a transaction. It locks the ordering keys of the rows
// for which needsKey is true and calls change, which returns the number of rows that it changed. It
// then calls promote to update each key's head, the only message of the key that can be claimed.
//
// If another transaction has locked an ordering key, changePage retries a few times and then
// proceeds without that key's messages. If a row lock prevented promote from replacing a head, the
// unpromoted result lists the ordering keys that the caller should pass to promote again.
func (s *Store) changePage(
	ctx context.Context, op string, queueID int64, rows []core.Match, needsKey func(core.Match) bool,
	change func(*session, []core.Match, lockedKeys) (int, error),
) (out storage.BatchResult, unpromoted []int64, err error) {
	var names []core.Key
	for _, m := range rows {
		if needsKey(m) {
			names = append(names, core.Key{QueueID: queueID, Name: m.OrderingKey})
		}
	}
	for n := range keyRetry().Attempts(ctx) {
		err = s.writeBulk(ctx, op, func(c *session) (txAction, error) {
			out, unpromoted = storage.BatchResult{}, nil
			keys, err := c.lockNames(ctx, names, skipLocked)
			if err != nil {
				return rollback, err
			}
			free := slices.DeleteFunc(slices.Clone(rows), func(m core.Match) bool {
				_, locked := keys.byName[core.Key{QueueID: queueID, Name: m.OrderingKey}]
				return needsKey(m) && !locked
			})
			if len(free) < len(rows) && n < keyRetry().MaxRetries {
				return rollback, errKeyLocked
			}
			if out.Count, err = change(c, free, keys); err != nil {
				return rollback, err
			}
			if out.Now, err = c.now(ctx); err != nil || out.Count == 0 {
				return rollback, err
			}
			ready, headLocked, err := c.promote(ctx, keys)
			out.Ready = len(ready) > 0
			if headLocked {
				unpromoted = keys.ids
			}
			return commit, err
		})
		if !errors.Is(err, errKeyLocked) {
			break
		}
	}
	out.Left = len(rows) - out.Count
	return out, unpromoted, err
}
