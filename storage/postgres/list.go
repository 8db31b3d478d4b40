package postgres

import (
	"context"
	"database/sql"
	"encoding/json"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// listScanRows is [core.Lister.ScanRows].
const listScanRows = 50_000

// ListMessages implements storage.Inspector.
func (s *Store) ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	return core.Lister{ScanRows: listScanRows, Find: s.findCandidates, Fetch: s.fetchMessages}.List(ctx, p)
}

// messageFindArgs holds a window and a prefilter. A NULL is no condition.
type messageFindArgs struct {
	QueueID, After, Before, Rows int64
	Statuses                     int32
	Unfinished                   bool
	DeadStates, DeadReasons      []int16
	Key, ErrorContains, WorkerID sql.NullString
	GroupKey, InFlow             sql.NullString
	ReasonCodes                  []string
	MinCreateTime, MaxCreateTime *time.Time
	MinFinishTime, MaxFinishTime *time.Time
	Attributes                   *string
	PayloadContains              []byte
	Patterns                     []string
	SearchPayload                bool
}

func newMessageFindArgs(f *core.Prefilter, w *core.Window) messageFindArgs {
	args := messageFindArgs{
		QueueID:         f.QueueID,
		After:           w.After,
		Before:          w.Before,
		Rows:            int64(w.Rows),
		Statuses:        int32(f.Statuses),
		Unfinished:      f.Statuses.HasState(storage.StatePending, storage.StateProcessing),
		Key:             textOrNull(f.OrderingKey),
		GroupKey:        textOrNull(f.GroupKey),
		InFlow:          textOrNull(f.InFlow),
		ErrorContains:   textOrNull(f.ErrorContains),
		WorkerID:        textOrNull(f.WorkerID),
		ReasonCodes:     append([]string(nil), f.ReasonCodes...),
		MinCreateTime:   nullTime(f.MinCreateTime),
		MaxCreateTime:   nullTime(f.MaxCreateTime),
		MinFinishTime:   nullTime(f.MinFinishTime),
		MaxFinishTime:   nullTime(f.MaxFinishTime),
		PayloadContains: f.PayloadContains,
		SearchPayload:   f.SearchPayload,
	}

	for _, state := range []storage.State{storage.StateDead, storage.StateCancelled} {
		if f.Statuses.HasState(state) {
			args.DeadStates = append(args.DeadStates, int16(state))
		}
	}
	for _, reason := range f.DeadReasons {
		args.DeadReasons = append(args.DeadReasons, int16(reason))
	}

	if len(f.Attributes) > 0 {
		data, _ := json.Marshal(f.Attributes) // cannot fail for a map of strings
		args.Attributes = new(string(data))
	}
	for _, word := range f.Words {
		args.Patterns = append(args.Patterns, "%"+strings.NewReplacer("%", `\%`, "_", `\_`).Replace(word)+"%")
	}
	return args
}

// messageFindRow holds the candidates in one table. Last is 0 if the scan reached the window's end.
type messageFindRow struct {
	Last             int64
	Positions, Sizes []int64
}

type messagePositionsArgs struct {
	QueueID   int64
	Positions []int64
}

// findCandidates implements [core.Lister.Find].
func (s *Store) findCandidates(ctx context.Context, f *core.Prefilter, w *core.Window) ([]core.Candidate, error) {
	var found []core.Candidate
	reset := func() { found = nil }
	add := func(row *messageFindRow) error {
		if row.Last != 0 {
			w.EndAt(row.Last)
		}
		for i, position := range row.Positions {
			found = append(found, core.Candidate{Position: position, Bytes: row.Sizes[i]})
		}
		return nil
	}

	var find step
	switch {
	case len(w.Positions) > 0:
		find = s.sql.MessageFindByID.each(messagePositionsArgs{QueueID: f.QueueID, Positions: w.Positions}, reset, add)
	case w.OldestFirst:
		find = s.sql.MessageFindOldest.each(newMessageFindArgs(f, w), reset, add)
	default:
		find = s.sql.MessageFind.each(newMessageFindArgs(f, w), reset, add)
	}
	err := s.read(ctx, "list messages", find)
	return found, err
}

type messageListArgs struct {
	messagePositionsArgs
	WithPayload, WithPreview bool
}

type messageListRow struct {
	messageRow
	Preview   []byte
	BlocksKey bool
	Now       time.Time
}

// fetchMessages implements [core.Lister.Fetch].
func (s *Store) fetchMessages(ctx context.Context, queueID int64, positions []int64, content core.Content) ([]storage.Message, time.Time, error) {
	var now time.Time
	messages := make([]storage.Message, 0, len(positions))
	args := messageListArgs{
		messagePositionsArgs: messagePositionsArgs{QueueID: queueID, Positions: positions},
		WithPayload:          content == core.WholeContent,
		WithPreview:          content == core.PreviewContent,
	}

	reset := func() { messages = messages[:0] }
	err := s.read(ctx, "list messages", s.sql.MessageList.each(args, reset, func(row *messageListRow) error {
		m, err := row.message()
		m.BlocksKey = row.BlocksKey
		if args.WithPreview {
			m.Payload = row.Preview
		}
		messages = append(messages, m)
		now = row.Now
		return err
	}))
	return messages, now, err
}
