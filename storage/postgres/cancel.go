package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Cancel implements storage.Operator. One statement cancels an unfinished message or, if a worker
// holds its lease, requests cancellation. A second statement in the same round trip reads the
// message's state, in case the message finished before or during the first statement.
func (s *Store) Cancel(ctx context.Context, ref storage.Ref) (storage.CancelResult, error) {
	out := storage.CancelResult{Ref: ref}
	notFound := fmt.Errorf("postgres: cancel: %w", storage.ErrMessageNotFound)
	var (
		live, other *storage.State
		ready       []int64
	)
	steps := []step{
		{sql: s.sql["cancel"], args: []any{out.Ref.QueueID, out.Ref.Position, time.UnixMicro(out.Ref.Created)}, scan: scanEach(
			func() { live = nil },
			func(r pgx.Rows) error {
				var now time.Time
				var state *int16
				if err := r.Scan(&now, &state); err != nil {
					return err
				}
				if state != nil {
					st := storage.State(*state)
					live = &st
				}
				return nil
			},
		)},
		{sql: s.sql["message_get"], args: []any{out.Ref.QueueID, out.Ref.Position, false}, scan: scanEach(
			func() { other = nil },
			func(r pgx.Rows) error {
				m, err := scanMessage(r)
				if m.Ref == out.Ref {
					other = &m.State
				}
				return err
			},
		)},
		{sql: s.sql["await_standby"]},
		{sql: s.sql["now"], scan: scanOne(func(r pgx.Rows) error { return r.Scan(&out.Now) })},
	}
	if core.Keyed(out.Ref) {
		if err := s.waitRow(ctx, "cancel", out.Ref); err != nil {
			return storage.CancelResult{}, err
		}
		steps = s.withKeys([]storage.Ref{out.Ref}, 0, &ready, steps...)
	}
	if err := s.write(ctx, "cancel", steps...); err != nil {
		return storage.CancelResult{}, err
	}
	out.Now, out.Ready = out.Now.UTC(), len(ready) > 0
	switch {
	case live != nil:
		out.State = *live
	case other != nil:
		out.State = *other
	default:
		return storage.CancelResult{}, notFound
	}
	return out, nil
}

// FindByKey implements storage.Inspector.
func (s *Store) FindByKey(ctx context.Context, queueID int64, key string) (ref storage.Ref, err error) {
	err = s.read(ctx, "find by key", step{sql: s.sql["enqueue_keys_read"], args: []any{[]int64{queueID}, []string{key}}, scan: scanEach(
		func() { ref = storage.Ref{} },
		func(r pgx.Rows) error {
			row := rawRow(r)
			if !row.null(5) {
				ref = storage.Ref{QueueID: queueID, Position: row.int(2), Created: row.time(5).UnixMicro()}
			}
			return row.err
		},
	)})
	if err == nil && ref == (storage.Ref{}) {
		err = fmt.Errorf("postgres: find by key: %w", storage.ErrMessageNotFound)
	}
	return ref, err
}
