package sqlengine

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qMessageLive      statement = "message_live"
	qMessageCompleted statement = "message_completed"
	qMessageDead      statement = "message_dead"
	qUnfinished       statement = "unfinished"

	qListLive          statement = "list_live"
	qListLiveByID      statement = "list_live_by_id"
	qListCompleted     statement = "list_completed"
	qListCompletedByID statement = "list_completed_by_id"
	qListDead          statement = "list_dead"
	qListDeadByID      statement = "list_dead_by_id"
	qPageLive          statement = "page_live"
	qPageCompleted     statement = "page_completed"
	qPageDead          statement = "page_dead"
	qIDsLive           statement = "ids_live"
	qIDsCompleted      statement = "ids_completed"
	qIDsCancelled      statement = "ids_cancelled"
	qIDsMarked         statement = "ids_marked"
)

// listScanRows limits the rows that one ListMessages statement scans.
const listScanRows = 5000

// GetMessage implements storage.Inspector.
func (s *Store) GetMessage(ctx context.Context, ref storage.Ref, payload bool) (storage.Message, error) {
	var m storage.Message
	err := s.read(ctx, "get message", func(c *session) (err error) {
		m, err = c.message(ctx, ref, payload)
		return err
	})
	if err != nil {
		return storage.Message{}, err
	}
	return m, nil
}

// message reads a message in any state, or returns ErrMessageNotFound. It checks the table of
// unfinished messages both first and last, because a concurrent redrive can move the message there
// from the dead table (O7).
func (c *session) message(ctx context.Context, ref storage.Ref, payload bool) (storage.Message, error) {
	params := args(arg("id", core.IDOf(ref.Position)), arg("queue_id", ref.QueueID), arg("payload", payload))
	for _, lookup := range []struct {
		q    statement
		scan func(rows Row) (storage.Message, error)
	}{
		{qMessageLive, c.scanVisible},
		{qMessageCompleted, scanFinished},
		{qMessageDead, scanFinished},
		{qMessageLive, c.scanVisible},
	} {
		var m storage.Message
		err := c.each(ctx, lookup.q, params, func(rows Row) (err error) {
			m, err = lookup.scan(rows)
			return err
		})
		if err != nil {
			return m, err
		}
		// The query ignores the create time and the position's lowest bit, which is not part of the
		// row id. Compare the whole Ref here.
		if m.Ref == ref && ref.Position > 0 {
			return core.WithPayload(m, payload), nil
		}
	}
	return storage.Message{}, storage.ErrMessageNotFound
}

// Unfinished implements storage.Inspector.
func (s *Store) Unfinished(ctx context.Context, refs []storage.Ref) (map[storage.Ref]storage.State, error) {
	states := make(map[storage.Ref]storage.State, len(refs))
	err := s.read(ctx, "find unfinished messages", func(c *session) error {
		clear(states)
		return c.each(ctx, qUnfinished, args(c.ids(core.Map(core.Positions(refs), core.IDOf))), func(rows Row) error {
			var (
				queueID, id int64
				key         sql.NullInt64
				created     time.Time
				state       storage.State
			)
			err := rows.Scan(&queueID, &id, &key, &created, &state)
			ref := storage.Ref{QueueID: queueID, Position: core.PositionOf(id, key.Valid), Created: created.UnixMicro()}
			if slices.Contains(refs, ref) {
				states[ref] = state
			}
			return err
		})
	})
	return states, err
}

// listSource holds the statements with which ListMessages reads one table. It reads either by id
// range or by a list of ids.
//
//	page:  finds the lower bound of the next id range
//	list:  reads the messages in that range
//	ids:   reads a queue's message ids from a secondary index
//	byIDs: reads the messages with the given ids
type listSource struct {
	list, byIDs, page, ids statement
	scan                   func(c *session, rows Row) (storage.Message, error)
}

// listSources returns the tables that can hold messages matching p, in the order to read them. The
// table of unfinished messages comes first, so that a message that finishes between two reads is
// still found in the table to which it moves.
func listSources(p storage.ListMessagesParams) []listSource {
	has := func(states ...storage.State) bool {
		return len(p.States) == 0 || slices.ContainsFunc(p.States, func(s storage.State) bool { return slices.Contains(states, s) })
	}
	finished := func(_ *session, rows Row) (storage.Message, error) { return scanFinished(rows) }
	live := listSource{qListLive, qListLiveByID, qPageLive, qIDsLive, (*session).scanVisible}
	if !has(storage.StatePending, storage.StateProcessing) || len(p.DeadReasons) > 0 {
		// The filter selects only finished messages. The message table holds such a message only if
		// a client transaction has settled it and Finish has not yet moved it (E12).
		live.page = ""
		live.ids = qIDsMarked
	}
	all := []listSource{live}
	if has(storage.StateCompleted) && len(p.DeadReasons) == 0 {
		all = append(all, listSource{qListCompleted, qListCompletedByID, qPageCompleted, qIDsCompleted, finished})
	}
	if has(storage.StateDead, storage.StateCancelled) {
		dead := listSource{list: qListDead, byIDs: qListDeadByID, page: qPageDead, scan: finished}
		if !has(storage.StateDead) {
			dead.ids = qIDsCancelled // avoids scanning the dead letters, which share the table
		}
		all = append(all, dead)
	}
	return all
}

// ListMessages implements storage.Inspector. If p.Refs is not empty, it reads those messages by id.
// Otherwise it scans each table in descending id order, one range at a time. An index lookup by
// queue id replaces the scan if the queue has few rows in the table. Dead letters have no such
// lookup. Results are sorted by position, which never changes, so pagination is stable.
func (s *Store) ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	if core.NeedsDetails(&p) {
		return core.ListByDetails(ctx, s, p)
	}
	p.Limit = max(p.Limit, 1)
	if p.Before <= 0 {
		p.Before = math.MaxInt64
	}
	filters, err := filterArgs(s.engine.Values, p)
	if err != nil {
		return storage.ListMessagesResult{}, fmt.Errorf("%s: list messages: %w", s.engine.Name, err)
	}
	var all []storage.Message
	err = s.read(ctx, "list messages", func(c *session) error {
		all = nil
		for _, k := range listSources(p) {
			chunk, err := c.listTable(ctx, k, p, filters)
			if err != nil {
				return err
			}
			all = mergeNewest(all, chunk)
		}
		return nil
	})
	if err != nil {
		return storage.ListMessagesResult{}, err
	}
	var res storage.ListMessagesResult
	if len(all) > p.Limit {
		all = all[:p.Limit]
		res.Next = all[p.Limit-1].Ref.Position
	}
	for i := range all {
		all[i] = core.WithPayload(all[i], p.Payload)
		if !p.Payload {
			all[i].Result = nil // completion results are returned only together with payloads
		}
	}
	res.Messages = all
	return res, nil
}

// listTable returns the newest matching messages in one table. If more than p.Limit match, it
// returns at least one extra so that the caller can detect a next page.
func (c *session) listTable(ctx context.Context, k listSource, p storage.ListMessagesParams, filters []Arg) ([]storage.Message, error) {
	var ids []int64
	if len(p.Refs) > 0 {
		for _, position := range core.Positions(p.Refs) {
			if position > 0 {
				ids = append(ids, core.IDOf(position))
			}
		}
		return c.listByIDs(ctx, k, p, filters, ids)
	}
	if k.ids != "" {
		ids, err := c.queryIDs(ctx, k.ids, arg("queue_id", p.QueueID), arg("limit", int64(listScanRows+1)))
		if err != nil {
			return nil, err
		}
		if len(ids) <= listScanRows || k.page == "" {
			return c.listByIDs(ctx, k, p, filters, ids)
		}
	}
	return c.listPages(ctx, k, p, filters)
}

// listByIDs returns the matching messages among ids, newest first. It may stop early once it has
// more than p.Limit messages.
func (c *session) listByIDs(ctx context.Context, k listSource, p storage.ListMessagesParams, filters []Arg, ids []int64) ([]storage.Message, error) {
	// Remove duplicate ids, which arise if two positions in p.Refs differ only in their lowest bit
	// (see core.IDOf).
	slices.Sort(ids)
	ids = slices.Compact(ids)
	slices.Reverse(ids)
	var found []storage.Message
	fetchRows := c.s.limits.FetchRows
	if p.Payload {
		fetchRows = min(fetchRows, max(p.Limit+1, 16)) // avoid loading many more payloads than the page holds
	}
	for chunk := range slices.Chunk(ids, fetchRows) {
		if chunk[len(chunk)-1] > core.IDOf(p.Before) {
			continue
		}
		params := append(args(c.ids(chunk), arg("payload", p.Payload)), filters...)
		err := c.each(ctx, k.byIDs, params, func(rows Row) error {
			m, err := k.scan(c, rows)
			if m.Ref.Position < p.Before && core.Requested(&p, m.Ref) {
				found = append(found, m)
			}
			return err
		})
		if err != nil || len(found) > p.Limit {
			return mergeNewest(nil, found), err
		}
	}
	return mergeNewest(nil, found), nil
}

// listPages scans a table in descending id order for messages with a position below p.Before. It
// stops when it has more than p.Limit matching messages or no rows remain.
func (c *session) listPages(ctx context.Context, k listSource, p storage.ListMessagesParams, filters []Arg) ([]storage.Message, error) {
	var found []storage.Message
	add := func(rows Row) error {
		m, err := k.scan(c, rows)
		if m.Ref.Position < p.Before {
			found = append(found, m)
		}
		return err
	}
	for last := core.IDOf(p.Before); last > 0 && len(found) <= p.Limit; {
		var first int64
		err := c.each(ctx, k.page, args(arg("queue_id", p.QueueID), arg("last", last), arg("rows", int64(listScanRows-1))), func(rows Row) error {
			return rows.Scan(&first)
		})
		if err != nil {
			return nil, err
		}
		// Fetch two extra rows. One shows whether a next page exists. The other is needed because
		// the query may return the message at position p.Before, which the add function discards.
		params := append(args(arg("first", first), arg("last", last), arg("limit", int64(p.Limit+2-len(found))), arg("payload", p.Payload)), filters...)
		if err := c.each(ctx, k.list, params, add); err != nil {
			return nil, err
		}
		if first == 0 {
			break
		}
		last = first - 1
	}
	return found, nil
}

// mergeNewest merges two message lists, newest first. If a message is in both lists, it moved to
// another table between the reads. mergeNewest then keeps the copy from the second list, which was
// read later.
func mergeNewest(all, more []storage.Message) []storage.Message {
	all = append(slices.Clip(more), all...)
	slices.SortStableFunc(all, func(a, b storage.Message) int { return cmp.Compare(b.Ref.Position, a.Ref.Position) })
	return slices.CompactFunc(all, func(a, b storage.Message) bool { return a.Ref == b.Ref })
}
