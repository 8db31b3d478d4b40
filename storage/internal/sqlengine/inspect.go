package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qKeyPending       statement = "key_pending"
	qKeyPosition      statement = "key_position"
	qMessageLive      statement = "message_live"
	qMessageCompleted statement = "message_completed"
	qMessageDead      statement = "message_dead"
	qUnfinished       statement = "unfinished"
)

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
	content := core.NoContent
	if payload {
		content = core.WholeContent
	}

	params := args(arg("id", core.IDOf(ref.Position)), arg("queue_id", ref.QueueID), arg("payload", int32(content)))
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
				keyed       bool
				created     time.Time
				state       storage.State
			)
			err := rows.Scan(&queueID, &id, &keyed, &created, &state)
			ref := storage.Ref{QueueID: queueID, Position: core.PositionOf(id, keyed), Created: created.UnixMicro()}
			if slices.Contains(refs, ref) {
				states[ref] = state
			}
			return err
		})
	})
	return states, err
}

// FindByKey implements storage.Inspector.
func (s *Store) FindByKey(ctx context.Context, queueID int64, key string) (storage.Ref, error) {
	ref := storage.Ref{QueueID: queueID}
	err := s.read(ctx, "find by key", func(c *session) error {
		if key == "" {
			return storage.ErrMessageNotFound
		}
		err := c.one(ctx, qKeyPosition, args(arg("queue_id", queueID), arg("name", c.store.engine.Values.Name(key))), &ref.Position)
		if errors.Is(err, sql.ErrNoRows) {
			return storage.ErrMessageNotFound
		}
		if err == nil {
			ref, err = c.refAt(ctx, queueID, ref.Position)
		}
		if err == nil && ref == (storage.Ref{}) {
			return storage.ErrMessageNotFound
		}
		return err
	})
	return ref, err
}

// HasPending implements storage.Inspector.
func (s *Store) HasPending(ctx context.Context, queueID int64, orderingKey string) (pending bool, err error) {
	err = s.read(ctx, "has pending", func(c *session) error {
		return c.one(ctx, qKeyPending, args(arg("queue_id", queueID), arg("name", s.engine.Values.Name(orderingKey))), &pending)
	})
	return pending, err
}
