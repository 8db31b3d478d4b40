package sqlite

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// tableSQL holds the statements for each core.Table: page lists positions, pick filters them and
// remove deletes them.
var tableSQL = [...]struct{ page, pick, remove query }{
	core.Completed: {qPageCompleted, qPickCompleted, qPurgeCompletedDelete},
	core.Dead:      {qPageDead, qPickDead, qPurgeDeadDelete},
	core.Pending:   {qPagePending, qPickPending, qPurgePendingDelete},
}

func (s *Store) pager() core.Pager {
	return core.Pager{TxRows: 250, DryRunRows: 5000, Now: s.Now, Scan: s.scanTable}
}

// scanTable implements core.Pager.Scan on a snapshot, without the write lock. IDs are positions.
func (s *Store) scanTable(ctx context.Context, t core.Table, f storage.ListMessagesParams, after int64, limit int) (out core.Page, err error) {
	err = s.read(ctx, "scan messages", func(c *session) (err error) {
		positions := core.NextIDs(f.Positions, after, limit)
		if len(f.Positions) == 0 {
			err = c.each(ctx, tableSQL[t].page, args(after, limit, f.QueueID), func(r *row) error {
				positions = append(positions, 0)
				return r.Scan(&positions[len(positions)-1])
			})
		}
		if err != nil || len(positions) == 0 {
			return err
		}
		if len(positions) == limit {
			out.Last = positions[limit-1]
		}
		f.Positions = positions
		out.Rows, err = c.pick(ctx, t, f)
		return err
	})
	return out, err
}

// changePage rechecks scanned messages under the write lock and calls change with those that
// still match. change returns the queues in which it promoted a head.
func (s *Store) changePage(
	ctx context.Context, op string, t core.Table, f storage.ListMessagesParams, scanned []core.Match,
	change func(context.Context, *session, []core.Match) ([]int32, error),
) (storage.BatchResult, error) {
	var res storage.BatchResult
	f.Positions = core.MatchIDs(scanned)
	err := s.writeAlone(ctx, op, func(txCtx context.Context, c *session) (_ txAction, err error) {
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		rows, err := c.pick(txCtx, t, f)
		if err != nil || len(rows) == 0 {
			return rollback, err
		}
		ready, err := change(txCtx, c, rows)
		res.Count, res.Ready = len(rows), len(ready) > 0
		return commit, err
	})
	return res, err
}

// pick returns the messages in f.Positions that match the rest of the filter, in position order.
func (c *session) pick(ctx context.Context, t core.Table, f storage.ListMessagesParams) ([]core.Match, error) {
	filters, err := listFilters(f)
	if err != nil {
		return nil, err
	}
	reasons, err := toJSON(orEmpty(f.DeadReasons))
	if err != nil {
		return nil, err
	}
	var rows []core.Match
	a := append(args(f.QueueID, 0), filters...)
	err = c.each(ctx, tableSQL[t].pick, append(a, reasons), func(r *row) error {
		var m core.Match
		err := r.Scan(&m.ID, &m.Bytes, &m.OrderingKey)
		rows = append(rows, m)
		return err
	})
	return rows, err
}
