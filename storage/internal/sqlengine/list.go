package sqlengine

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qListLiveByID      statement = "list_live_by_id"
	qListCompletedByID statement = "list_completed_by_id"
	qListDeadByID      statement = "list_dead_by_id"

	qFindLive          statement = "find_live"
	qFindLiveByID      statement = "find_live_by_id"
	qFindCompleted     statement = "find_completed"
	qFindCompletedByID statement = "find_completed_by_id"
	qFindDead          statement = "find_dead"
	qFindDeadByID      statement = "find_dead_by_id"

	qPageLive            statement = "page_live"
	qPageLiveOldest      statement = "page_live_oldest"
	qPageCompleted       statement = "page_completed"
	qPageCompletedOldest statement = "page_completed_oldest"
	qPageDead            statement = "page_dead"
	qPageDeadOldest      statement = "page_dead_oldest"

	qIDsLive      statement = "ids_live"
	qIDsCompleted statement = "ids_completed"
	qIDsCancelled statement = "ids_cancelled"
	qIDsMarked    statement = "ids_marked"
)

const (
	// listScanRows is [core.Lister.ScanRows].
	listScanRows = 20_000
	// fewRows is the most rows of a queue that a listing looks up by id instead of scanning a table.
	fewRows = 5000
)

// listSource holds the statements that find candidates in one table.
type listSource struct {
	ids           statement // reads a queue's ids from a secondary index; may be empty
	windowEnd     statement // finds the last id of a window
	inRange, byID statement // apply the prefilter
}

// listSources returns the tables that can hold messages with the statuses, in the order to read
// them. A table is read before those to which its messages can move, so that none is missed.
func listSources(statuses core.StatusSet, oldestFirst bool) []listSource {
	live := listSource{qIDsLive, qPageLive, qFindLive, qFindLiveByID}
	completed := listSource{qIDsCompleted, qPageCompleted, qFindCompleted, qFindCompletedByID}
	dead := listSource{"", qPageDead, qFindDead, qFindDeadByID}
	if oldestFirst {
		live.windowEnd = qPageLiveOldest
		completed.windowEnd = qPageCompletedOldest
		dead.windowEnd = qPageDeadOldest
	}

	var sources []listSource
	switch {
	case !statuses.HasState(storage.StatePending, storage.StateProcessing):
		// The message table holds a finished message only if a client transaction has settled it and
		// ApplyMarks has not yet moved it (E12).
		live.ids = qIDsMarked
	case statuses.Has(storage.StatusDead):
		sources = append(sources, dead) // a redrive moves messages back
	}

	sources = append(sources, live)
	if statuses.Has(storage.StatusCompleted) {
		sources = append(sources, completed)
	}

	if !statuses.Has(storage.StatusDead) {
		dead.ids = qIDsCancelled // avoids scanning the dead letters, which share the table
	}
	if statuses.HasState(storage.StateDead, storage.StateCancelled) {
		sources = append(sources, dead)
	}
	return sources
}

// ListMessages implements storage.Inspector.
func (s *Store) ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	finder := candidateFinder{store: s, many: map[statement]bool{}}
	return core.Lister{ScanRows: listScanRows, Find: finder.find, Fetch: s.fetchMessages}.List(ctx, p)
}

// candidateFinder implements [core.Lister.Find] for one call of ListMessages.
type candidateFinder struct {
	store *Store
	// many holds the ids statements that have returned more than fewRows.
	many map[statement]bool
}

func (d candidateFinder) find(ctx context.Context, f *core.Prefilter, w *core.Window) ([]core.Candidate, error) {
	filter, err := prefilterArgs(d.store.engine.Values, f)
	if err != nil {
		return nil, fmt.Errorf("%s: list messages: %w", d.store.engine.Name, err)
	}

	var found []core.Candidate
	err = d.store.read(ctx, "list messages", func(c *session) error {
		found = nil
		for _, source := range listSources(f.Statuses, w.OldestFirst) {
			more, err := d.findInTable(ctx, c, source, f.QueueID, w, filter)
			if err != nil {
				return err
			}
			found = append(found, more...)
		}
		return nil
	})
	return found, err
}

// findInTable returns the candidates that one table has in w, and shortens w to w.Rows of its rows.
// Not every table has an index on the queue and the id. If the queue has many rows in such a table,
// the window counts the rows of all queues.
func (d candidateFinder) findInTable(
	ctx context.Context, c *session, source listSource, queueID int64, w *core.Window, filter []Arg,
) (found []core.Candidate, err error) {
	add := func(rows Row) error {
		var id, keyed, size int64
		err := rows.Scan(&id, &keyed, &size)
		found = append(found, core.Candidate{Position: core.PositionOf(id, keyed == 1), Bytes: size})
		return err
	}

	ids, known, err := d.knownIDs(ctx, c, source, queueID, w)
	if err != nil {
		return nil, err
	}
	if known && len(ids) == 0 {
		return nil, nil
	}
	if known {
		err = c.each(ctx, source.byID, append(args(c.ids(ids)), filter...), add)
		return found, err
	}

	end, err := c.queryIDs(ctx, source.windowEnd, append(idRange(w), arg("queue_id", queueID), arg("rows", int64(w.Rows-1)))...)
	if err != nil {
		return nil, err
	}
	if len(end) > 0 {
		endAtID(w, end[0])
	}

	err = c.each(ctx, source.inRange, append(idRange(w), filter...), add)
	return found, err
}

// knownIDs returns the ids to examine in w, if w lists them or the queue has few rows in the table.
func (d candidateFinder) knownIDs(ctx context.Context, c *session, source listSource, queueID int64, w *core.Window) ([]int64, bool, error) {
	if len(w.Positions) > 0 {
		return core.Map(w.Positions, core.IDOf), true, nil
	}
	if source.ids == "" || d.many[source.ids] {
		return nil, false, nil
	}

	ids, err := c.queryIDs(ctx, source.ids, arg("queue_id", queueID), arg("limit", int64(fewRows+1)))
	if err != nil {
		return nil, false, err
	}

	if len(ids) > fewRows {
		d.many[source.ids] = true
		return nil, false, nil
	}
	return idsInWindow(ids, w), true, nil
}

// idBounds returns the lowest and the highest row id in w.
func idBounds(w *core.Window) (first, last int64) {
	return core.IDOf(w.After + 1), core.IDOf(w.Before - 1)
}

func idRange(w *core.Window) []Arg {
	first, last := idBounds(w)
	return args(arg("first", first), arg("last", last))
}

// endAtID ends w at the later of the two positions that the row id can have.
func endAtID(w *core.Window, id int64) { w.EndAt(core.PositionOf(id, w.OldestFirst)) }

// idsInWindow returns the first w.Rows of the ids that lie in w, and shortens w if there are more.
func idsInWindow(ids []int64, w *core.Window) []int64 {
	first, last := idBounds(w)
	ids = slices.DeleteFunc(ids, func(id int64) bool { return id < first || id > last })
	slices.SortFunc(ids, w.Compare)
	if len(ids) > w.Rows {
		ids = ids[:w.Rows]
		endAtID(w, ids[w.Rows-1])
	}
	return ids
}

// prefilterArgs returns the arguments of the find statements, except those that select the rows.
func prefilterArgs(v Values, f *core.Prefilter) ([]Arg, error) {
	codes, err := rowList(f.ReasonCodes)
	if err != nil {
		return nil, fmt.Errorf("reason codes: %w", err)
	}

	attributes := f.AttributeTexts()
	return args(
		arg("queue_id", f.QueueID),
		arg("statuses", int32(f.Statuses)),
		arg("dead_reasons", bits(f.DeadReasons)),
		arg("ordering_key", v.Name(f.OrderingKey)),
		arg("group_key", v.Name(f.GroupKey)),
		arg("in_flow", v.Text(f.InFlow)),
		arg("reason_codes", v.List(codes)),
		arg("error_contains", v.Text(f.ErrorContains)),
		arg("worker_id", v.Text(f.WorkerID)),
		arg("min_create_time", v.Time(f.MinCreateTime)),
		arg("max_create_time", v.Time(f.MaxCreateTime)),
		arg("min_finish_time", v.Time(f.MinFinishTime)),
		arg("max_finish_time", v.Time(f.MaxFinishTime)),
		arg("payload_contains", v.Bytes(f.PayloadContains)),
		arg("search_payload", f.SearchPayload),
		arg("payload", int32(f.Content)),
		arg("attribute1", v.Text(textAt(attributes, 0))),
		arg("attribute2", v.Text(textAt(attributes, 1))),
		arg("attribute3", v.Text(textAt(attributes, 2))),
		arg("word1", v.Text(textAt(f.Words, 0))),
		arg("word2", v.Text(textAt(f.Words, 1))),
		arg("word3", v.Text(textAt(f.Words, 2))),
	), nil
}

// textAt returns texts[i], or "" if there is no such element.
func textAt(texts []string, i int) string {
	if i >= len(texts) {
		return ""
	}
	return texts[i]
}

// bits returns a bit set containing the listed values.
func bits[T ~int16](list []T) int32 {
	var set int32
	for _, n := range list {
		set |= 1 << n
	}
	return set
}

// rowList encodes values as a JSON list of one-column rows, or returns nil if there are none.
func rowList[T any](list []T) ([]byte, error) {
	if len(list) == 0 {
		return nil, nil
	}
	rows := make([][1]T, len(list))
	for i, v := range list {
		rows[i][0] = v
	}
	return json.Marshal(rows)
}

// fetchMessages implements [core.Lister.Fetch]. It reads the tables in the order of
// [session.message], each for the messages that are still missing.
func (s *Store) fetchMessages(ctx context.Context, queueID int64, positions []int64, content core.Content) ([]storage.Message, time.Time, error) {
	var (
		messages []storage.Message
		now      time.Time
	)
	err := s.read(ctx, "list messages", func(c *session) (err error) {
		messages = make([]storage.Message, 0, len(positions))
		missing := core.Map(positions, core.IDOf)
		found := make(map[int64]bool, len(missing))
		for _, table := range []struct {
			q    statement
			scan func(rows Row) (storage.Message, error)
		}{
			{qListLiveByID, c.scanListed},
			{qListCompletedByID, scanFinished},
			{qListDeadByID, scanFinished},
			{qListLiveByID, c.scanListed},
		} {
			params := args(c.ids(missing), arg("queue_id", queueID), arg("payload", int32(content)))
			err := c.each(ctx, table.q, params, func(rows Row) error {
				m, err := table.scan(rows)
				messages = append(messages, m)
				found[core.IDOf(m.Ref.Position)] = true
				return err
			})
			if err != nil {
				return err
			}

			missing = slices.DeleteFunc(missing, func(id int64) bool { return found[id] })
			if len(missing) == 0 {
				break
			}
		}

		now, err = c.now(ctx)
		return err
	})

	if err == nil && content == core.WholeContent {
		err = s.markBlockers(ctx, queueID, messages)
	}
	return messages, now, err
}

// scanListed is like scanVisible. A dead message in the message table is a head with a settlement
// mark, which is about to block its key (E12).
func (c *session) scanListed(rows Row) (storage.Message, error) {
	m, err := c.scanVisible(rows)
	m.BlocksKey = m.State == storage.StateDead && m.OrderingKey != ""
	return m, err
}

// markBlockers sets BlocksKey in the messages that their ordering keys record as blocking.
func (s *Store) markBlockers(ctx context.Context, queueID int64, messages []storage.Message) error {
	dead := slices.DeleteFunc(slices.Clone(messages), func(m storage.Message) bool { return m.State != storage.StateDead })
	blockers, err := s.deadKeys(ctx, queueID, dead, func(_ string, blocks bool) bool { return blocks })
	for i := range messages {
		if _, found := blockers[messages[i].Ref.Position]; found {
			messages[i].BlocksKey = true
		}
	}
	return err
}
