package postgres

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// GetMessage implements storage.Inspector.
func (s *Store) GetMessage(ctx context.Context, ref storage.Ref, payload bool) (storage.Message, error) {
	var (
		out   storage.Message
		found bool
	)
	err := s.read(ctx, "get message", step{
		sql: s.sql["message_get"], args: []any{ref.QueueID, ref.Position, payload},
		scan: scanEach(func() { found = false }, func(r pgx.Rows) (err error) {
			found = true
			out, err = scanMessage(r)
			return err
		}),
	})
	if err != nil {
		return storage.Message{}, err
	}
	if !found || out.Ref != ref {
		return storage.Message{}, fmt.Errorf("postgres: get message: %w", storage.ErrMessageNotFound)
	}
	return out, nil
}

// Unfinished implements storage.Inspector.
func (s *Store) Unfinished(ctx context.Context, refs []storage.Ref) (map[storage.Ref]storage.State, error) {
	states := make(map[storage.Ref]storage.State, len(refs))
	queues := core.Map(refs, func(r storage.Ref) int64 { return r.QueueID })
	err := s.read(ctx, "find unfinished messages", step{
		sql: s.sql["unfinished"], args: []any{queues, core.Positions(refs)},
		scan: scanEach(func() { clear(states) }, func(r pgx.Rows) error {
			row := rawRow(r)
			if ref := refs[row.int(0)]; ref.Created == row.time(1).UnixMicro() {
				states[ref] = storage.State(row.int(2))
			}
			return row.err
		}),
	})
	return states, err
}

// ListMessages implements storage.Inspector. It fetches one extra row to detect a next page.
func (s *Store) ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	if core.NeedsDetails(&p) {
		return core.ListByDetails(ctx, s, p)
	}
	var out storage.ListMessagesResult
	limit := max(p.Limit, 1)
	before := p.Before
	if before == 0 {
		before = math.MaxInt64
	}
	sql := s.sql["message_list"]
	if len(p.Refs) > 0 {
		sql = s.sql["message_list_by_id"]
	}
	err := s.read(ctx, "list messages", step{
		sql:  sql,
		args: append(filterArgs(p), before, int64(limit)+1, p.Payload),
		scan: scanEach(func() { out.Messages = nil }, func(r pgx.Rows) error {
			m, err := scanMessage(r)
			out.Messages = append(out.Messages, m)
			return err
		}),
	})
	if err != nil {
		return storage.ListMessagesResult{}, err
	}
	if len(out.Messages) > limit {
		out.Messages = out.Messages[:limit]
		out.Next = out.Messages[limit-1].Ref.Position
	}
	out.Messages = slices.DeleteFunc(out.Messages, func(m storage.Message) bool { return !core.Requested(&p, m.Ref) })
	return out, nil
}

// filterArgs returns parameters $1 to $10 of the statements that take a message filter. The
// statements compare only the positions in p.Refs, not the create times, so callers must also check
// each returned message with core.Requested.
func filterArgs(p storage.ListMessagesParams) []any {
	states := make([]int16, 0, len(p.States))
	for _, st := range p.States {
		states = append(states, int16(st))
	}
	reasons := make([]int16, 0, len(p.DeadReasons))
	for _, r := range p.DeadReasons {
		reasons = append(reasons, int16(r))
	}
	codes := p.ReasonCodes
	if codes == nil {
		codes = []string{}
	}
	return []any{
		p.QueueID, states, storage.JoinKey(p.OrderingKey, p.GroupKey), reasons, codes, p.ErrorContains, p.WorkerID,
		nullTime(p.MinCreateTime), nullTime(p.MaxCreateTime), nonNil(core.Positions(p.Refs)),
	}
}
