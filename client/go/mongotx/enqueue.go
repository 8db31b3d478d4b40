package mongotx

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// smallPayload is the largest payload or result, in bytes, that this package accepts without
	// asking the QueueBox server for its size limit.
	smallPayload = 64 << 10
	// These limits are listed in docs/reference/errors.md.
	maxAttributes     = 64
	maxAttributeBytes = 64 << 10
)

// Enqueue adds messages to a queue as part of a transaction. ctx must carry that transaction, so
// pass the context that mongo.Session.WithTransaction gives its callback. Enqueue returns
// [queuebox.ErrQueueNotFound] if the queue does not exist. Metadata is not supported.
//
// The QueueBox server reads the new messages within a second of the commit. Only then does it start
// each message's Delay and check idempotency keys. The server drops a duplicate, and dead-letters a
// message that reuses a key with different content.
//
// Enqueue uses c only to fetch the server's payload limit when a payload exceeds 64 KiB.
func Enqueue(ctx context.Context, db *mongo.Database, c *queuebox.Client, queue string, ms ...queuebox.NewMessage) error {
	if session := mongo.SessionFromContext(ctx); session == nil || !session.TransactionRunning() {
		return errors.New("mongotx: the context has no transaction; call Enqueue from the callback of Session.WithTransaction")
	}
	documents, err := incoming(ctx, db, c, queue, ms...)
	if err == nil && len(documents) > 0 {
		_, err = db.Collection(collectionName).InsertMany(ctx, documents)
	}
	return err
}

// incoming validates ms and returns one document per message for the caller to insert. The
// QueueBox server later converts each document into a queued message.
func incoming(ctx context.Context, db *mongo.Database, c *queuebox.Client, queue string, ms ...queuebox.NewMessage) ([]any, error) {
	// Look up the queue outside the transaction. The query goes to every shard, so running it
	// inside the transaction would make every shard a participant. Read from the primary, because
	// a lagging secondary could return the id of a deleted queue.
	var q struct{ Queue int64 }
	primary := db.Collection(collectionName, options.Collection().SetReadPreference(readpref.Primary()))
	err := primary.FindOne(mongo.NewSessionContext(ctx, nil), bson.M{"task": "queue", "at": queue},
		options.FindOne().SetProjection(bson.M{"queue": 1})).Decode(&q)
	if errors.Is(err, mongo.ErrNoDocuments) {
		err = fmt.Errorf("mongotx: %w: %q; create it, or check that the server uses the database %q", queuebox.ErrQueueNotFound, queue, db.Name())
	}
	if err != nil {
		return nil, err
	}
	documents := make([]any, len(ms))
	for i := range ms {
		m := &ms[i]
		if err := errors.Join(m.Validate(queue), checkAttributes(m), checkSize(ctx, c, "payload", m.Payload)); err != nil {
			return nil, err
		}
		var attributes []byte
		if m.Attributes != nil {
			attributes, _ = json.Marshal(m.Attributes) // cannot fail for a map of strings
		}
		documents[i] = bson.M{
			// MongoDB replaces the empty timestamp in "at" with the current one when it inserts the
			// document.
			"_id": documentID{q.Queue, "incoming", bson.NewObjectID()}, "queue": q.Queue, "task": "ingest", "at": bson.Timestamp{},
			"payload": m.Payload, "payloadBytes": len(m.Payload), "contentType": m.ContentType, "attributes": string(attributes),
			"idempotencyKey": m.IdempotencyKey, "orderingKey": m.OrderingKey, "priority": m.Priority, "maxAttempts": m.MaxAttempts,
			"delayMs": milliseconds(m.Delay), "availableTime": m.AvailableTime, "expireTime": m.ExpireTime,
		}
	}
	return documents, nil
}

func checkAttributes(m *queuebox.NewMessage) error {
	size := 0
	for name, value := range m.Attributes {
		size += len(name) + len(value)
	}
	switch {
	case len(m.Metadata) > 0:
		return errors.New("mongotx: client transactions do not support Metadata; leave it unset or use Attributes")
	case len(m.Attributes) > maxAttributes || size > maxAttributeBytes:
		return fmt.Errorf("mongotx: attributes has %d entries and %d bytes; the limits are %d and %d", len(m.Attributes), size, maxAttributes, maxAttributeBytes)
	}
	return nil
}

func checkSize(ctx context.Context, c *queuebox.Client, field string, data []byte) error {
	if len(data) <= smallPayload {
		return nil
	}
	info, err := queueboxv1.NewAdminServiceClient(c.Conn()).GetServerInfo(ctx, &queueboxv1.GetServerInfoRequest{})
	if err != nil {
		return fmt.Errorf("mongotx: read the server's payload limit: %w", err)
	}
	if limit := info.GetMaxPayloadBytes(); int64(len(data)) > limit {
		return fmt.Errorf("mongotx: %s has %d bytes; the limit is %d; store the data elsewhere and send a reference", field, len(data), limit)
	}
	return nil
}
