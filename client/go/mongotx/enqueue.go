package mongotx

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
)

// Option configures [Enqueue].
type Option func(*settings)

type settings struct{ tracer queuebox.Tracer }

// WithTracer makes [Enqueue] start a span and store its trace context in the message. A typed
// queue or a settlement uses the tracer of its client instead.
func WithTracer(t queuebox.Tracer) Option { return func(s *settings) { s.tracer = t } }

// Enqueue adds a message to a queue if the transaction in ctx commits. Pass the context that
// mongo.Session.WithTransaction gives its callback. No server has to be running, and the queue need
// not exist. The result identifies the message in calls to Wait and Cancel. See
// [queuebox.EnqueueTx] for details, and to enqueue several messages.
//
// If ctx has no session, the message commits at once. A session without a running transaction is
// refused, because its transaction may have been aborted.
//
// A server reads the message within a second of the commit. Its Delay starts then.
func Enqueue(ctx context.Context, db *mongo.Database, queue string, m queuebox.NewMessage, opts ...Option) (queuebox.Target, error) {
	var s settings
	for _, opt := range opts {
		opt(&s)
	}
	targets, err := queuebox.EnqueueTx(ctx, Wrap(db), s.tracer, queue, m)
	if err != nil {
		return queuebox.Target{}, err
	}
	return targets[0], nil
}

// Wrap adapts db for [queuebox.Queue.EnqueueTx] and [queuebox.EnqueueTx]. The context passed to
// them carries the transaction; see [Enqueue].
func Wrap(db *mongo.Database) queuebox.Tx {
	// The write concern applies only outside a transaction.
	return outbox{db.Collection(collectionName, options.Collection().SetWriteConcern(durable()))}
}

func durable() *writeconcern.WriteConcern {
	return &writeconcern.WriteConcern{W: "majority", Journal: new(true)}
}

type outbox struct{ collection *mongo.Collection }

// Insert writes one document per message, which the QueueBox server later converts into a queued
// message. storage/mongodb/ingest.go defines the layout.
func (o outbox) Insert(ctx context.Context, queue string, ms []queuebox.NewMessage) error {
	session := mongo.SessionFromContext(ctx)
	if session != nil && !session.TransactionRunning() {
		return errors.New("mongotx: the context's session has no transaction; enqueue from the callback of Session.WithTransaction")
	}

	documents := make([]any, len(ms))
	for i := range ms {
		m := &ms[i]
		if err := check(queue, m); err != nil {
			return err
		}

		document := bson.M{
			// MongoDB replaces the empty timestamp in "at" with the current one when it inserts the
			// document.
			"queue": queue, "task": "ingest", "at": bson.Timestamp{}, "reference": m.IdempotencyKey,
			"orderingKey": m.OrderingKey, "groupKey": m.GroupKey,
			"payload": m.Payload, "payloadBytes": len(m.Payload), "contentType": m.ContentType,
			"attributes": encode(m.Attributes), "metadata": encode(m.Metadata), "priority": m.Priority, "maxAttempts": m.MaxAttempts,
			"delayMs": milliseconds(m.Delay), "availableTime": m.AvailableTime, "expireTime": m.ExpireTime, "flow": flow(m),
		}
		if m.BatchKey != "" {
			document["batchQueue"] = cmp.Or(m.BatchQueue, queue)
			document["batchKey"] = m.BatchKey
		}
		documents[i] = document
	}

	insert := func(ctx context.Context) error {
		_, err := o.collection.InsertMany(ctx, documents)
		return err
	}
	if session == nil && len(documents) > 1 {
		return transact(ctx, o.collection.Database(), insert)
	}
	return insert(ctx)
}

// transact runs work in a new transaction.
func transact(ctx context.Context, db *mongo.Database, work Work) error {
	session, err := db.Client().StartSession()
	if err != nil {
		return err
	}
	defer session.EndSession(context.WithoutCancel(ctx))
	_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) { return nil, work(ctx) },
		options.Transaction().SetReadPreference(readpref.Primary()).SetWriteConcern(durable()))
	return err
}

// flow returns the fan-in, debounce and inheritance options of m as JSON, or "" if it has none.
func flow(m *queuebox.NewMessage) string {
	group, batch := m.Inherited()
	if m.AfterBatch == "" && !m.ReplacePending && !group && !batch {
		return ""
	}
	text, _ := json.Marshal(map[string]any{ // cannot fail for these types
		"after_batch": m.AfterBatch, "require_success": m.RequireSuccess, "replace_pending": m.ReplacePending, "max_delay_ms": milliseconds(m.MaxDelay),
		"group_inherited": group, "batch_inherited": batch,
	})
	return string(text)
}

// encode returns m as JSON, because its keys might not be valid field names.
func encode(m map[string]string) string {
	if m == nil {
		return ""
	}
	text, _ := json.Marshal(m) // cannot fail for a map of strings
	return string(text)
}

// check makes the checks that queuebox.EnqueueTx leaves to a SQL database.
func check(queue string, m *queuebox.NewMessage) error {
	if strings.TrimSpace(queue) != queue {
		return clienttx.InvalidArgument("enqueue", "queue", "must not start or end with whitespace")
	}
	if strings.TrimSpace(m.BatchQueue) != m.BatchQueue {
		return clienttx.InvalidArgument("enqueue", "batch_queue", "must not start or end with whitespace")
	}
	return checkSize("enqueue", "payload", m.Payload)
}

func checkSize(op, field string, data []byte) error {
	if len(data) <= maxPayloadBytes {
		return nil
	}
	err := clienttx.InvalidArgument(op, field, fmt.Sprintf(
		"has %d bytes; the limit on MongoDB is %d; store the data elsewhere and send a reference", len(data), maxPayloadBytes))
	err.Reason = queuebox.ReasonPayloadTooLarge
	return err
}
