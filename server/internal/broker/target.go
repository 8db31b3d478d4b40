package broker

import (
	"context"
	"errors"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Resolve resolves a message id or an idempotency key to a storage reference. It first
// ingests a message that a client transaction has just committed under that key. If that message
// was refused, the error gives the reason.
func (b *Broker) Resolve(ctx context.Context, c access.Caller, t api.Target) (storage.Ref, error) {
	ref, refused, err := b.locate(ctx, c, t)
	if refused != nil {
		return ref, api.Errorf(api.ReasonMessageNotFound,
			"the message was committed but refused: %s; then run queuebox-server refused retry QUEUE --idempotency-key KEY", refused.Refusal)
	}
	return ref, err
}

// locate is like Resolve, but returns a refused row instead of an error.
func (b *Broker) locate(ctx context.Context, c access.Caller, t api.Target) (ref storage.Ref, refused *storage.Incoming, err error) {
	r := b.catalog.For(c)
	if t.IdempotencyKey == "" {
		ref, err = r.Message(ctx, t.Queue, t.MessageID)
		return ref, nil, err
	}

	var v api.Validator
	v.Queue("queue", t.Queue)
	v.Name("idempotency_key", t.IdempotencyKey)
	if t.MessageID != "" {
		v.Invalid("idempotency_key", "cannot be combined with message_id; set only one")
	}
	if err := v.Err(); err != nil {
		return storage.Ref{}, nil, err
	}

	call, cancel := b.db.Statement(ctx)
	defer cancel()

	// The key is looked up after each search of the incoming table, because rows move in that
	// direction. A search may skip a row that another replica is moving. The next lookup waits for
	// that replica, and the second search finds the row if it rolled back.
	const maxSearches = 2
	for searches := 0; ; searches++ {
		q, found, err := r.Refresh(ctx, t.Queue)
		if err != nil {
			return storage.Ref{}, nil, err
		}
		if found {
			if ref, err := b.db.FindByKey(call, q.ID, t.IdempotencyKey); !errors.Is(err, storage.ErrMessageNotFound) {
				return ref, nil, err
			}
		}

		// A refusal counts only after that lookup, because the key may have been committed again.
		if refused != nil {
			return storage.Ref{}, refused, nil
		}
		if searches == maxSearches {
			return storage.Ref{}, nil, api.MessageNotFound()
		}

		if refused, err = b.ingestReference(call, t.Queue, t.IdempotencyKey); err != nil {
			return storage.Ref{}, nil, err
		}
	}
}
