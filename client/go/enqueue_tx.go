package queuebox

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/faketx"
)

// Tx is an open transaction in the database that stores the queues, or a pool or connection without
// one. The Wrap functions of packages pgxtx, sqltx, gormtx and mongotx return a Tx.
type Tx interface {
	// Insert writes messages in the transaction. Each message is valid and has an IdempotencyKey.
	Insert(ctx context.Context, queue string, ms []NewMessage) error
}

// txRecorder takes the place of QueueBox's tables in a test. Package queueboxtest implements it.
type txRecorder interface {
	// Record is called instead of tx.Insert.
	Record(ctx context.Context, tx Tx, queue string, ms []NewMessage) error
}

// EnqueueTx encodes data and adds it to the queue if tx commits. It needs no server.
// The result identifies the message in calls to Wait and Cancel. See the function [EnqueueTx].
func (q *Queue[T]) EnqueueTx(ctx context.Context, tx Tx, data T, opts ...EnqueueOption) (Target, error) {
	m, err := q.Encode(data, opts...)
	if err != nil {
		return Target{}, err
	}

	if q.client != nil && q.client.txRecorder != nil {
		ctx = faketx.With(ctx, q.client.txRecorder)
	}
	if faketx.From(ctx) == nil { // a test must not reach a real server
		q.client.declareInBackground(q.name, q.settings)
	}

	targets, err := EnqueueTx(ctx, tx, q.client.Tracer(), q.name, m)
	if err != nil {
		return Target{}, err
	}
	return targets[0], nil
}

// EnqueueTx adds messages to a queue if tx commits. Most programs call it through [Queue.EnqueueTx]
// or the Enqueue function of package pgxtx, sqltx or mongotx. If tracer is not nil, the messages
// carry the trace context of ctx.
//
// If tx wraps a pool or a connection without a transaction, the messages are committed when
// EnqueueTx returns.
//
// No server has to be running, and the queue need not exist. After the commit, a server creates the
// queue if necessary and checks idempotency keys. It drops a duplicate, and dead-letters a message
// that reuses a key with different content.
//
// EnqueueTx returns one Target per message. It holds the message's IdempotencyKey, which is
// generated if the message has none. If a message is invalid, EnqueueTx adds none of them, and a
// commit stores all of your own writes or none. After any other error, roll back tx.
func EnqueueTx(ctx context.Context, tx Tx, tracer Tracer, queue string, ms ...NewMessage) (targets []Target, err error) {
	if len(ms) == 0 {
		return nil, nil
	}

	ms = slices.Clone(ms)
	if tracer != nil {
		tracer = safeTracer{tracer, slog.Default()}
		var end func(error)
		ctx, end = tracer.StartEnqueue(ctx, queue, len(ms))
		defer func() { end(err) }()
	}

	for i := range ms {
		m := &ms[i]
		if tracer != nil {
			m.Metadata = tracer.Inject(ctx, m.Metadata)
		}
		if m.IdempotencyKey == "" {
			m.IdempotencyKey = newKey("tx")
		}
		if v := checkEnqueueTx(queue, m); v != nil {
			if len(ms) > 1 {
				v.in("requests", i)
			}
			return nil, v.err("enqueue")
		}
		targets = append(targets, Target{IdempotencyKey: m.IdempotencyKey})
	}

	if recorder, ok := faketx.From(ctx).(txRecorder); ok {
		err = recorder.Record(ctx, tx, queue, ms)
	} else {
		err = tx.Insert(ctx, queue, ms)
	}
	if err != nil {
		return nil, err
	}
	return targets, nil
}

// newKey returns a unique idempotency key. It starts with the time, so that consecutive keys
// share index pages.
func newKey(prefix string) string {
	var random [10]byte
	_, _ = rand.Read(random[:]) // never fails
	return fmt.Sprintf("%s-%014x%x", prefix, now().UnixMicro(), random)
}

// These limits are listed in docs/reference/errors.md.
const (
	maxMapEntries     = 64
	maxAttributeBytes = 64 << 10
	maxMetadataBytes  = 4 << 10
)

// checkEnqueueTx adds checks that an RPC leaves to the server. MongoDB cannot make them before the
// commit, and a SQL database would make them after it has stored the call's earlier messages.
func checkEnqueueTx(queue string, m *NewMessage) *violation {
	switch {
	case m.Delay > maxDelayMs*time.Millisecond:
		return invalid("delay_ms", "must be at most 10 years")
	case m.Delay > 0 && !m.AvailableTime.IsZero():
		return invalid("available_time", "cannot be combined with delay_ms")
	}
	return cmp.Or(
		checkEnqueue(m.request(queue)),
		checkTimeRange("available_time", m.AvailableTime),
		checkTimeRange("expire_time", m.ExpireTime),
		checkMapSize("attributes", m.Attributes, maxAttributeBytes),
		checkMapSize("metadata", m.Metadata, maxMetadataBytes),
	)
}

func checkTimeRange(field string, t time.Time) *violation {
	latest := time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)
	if !t.IsZero() && (t.Before(time.Unix(0, 0)) || t.After(latest)) {
		return invalid(field, "must be between 1970 and 2200")
	}
	return nil
}

func checkMapSize(field string, m map[string]string, maxBytes int) *violation {
	size := 0
	for key, value := range m {
		size += len(key) + len(value)
	}
	if len(m) > maxMapEntries || size > maxBytes {
		return invalid(field, "has %d entries and %d bytes; the limits are %d and %d", len(m), size, maxMapEntries, maxBytes)
	}
	return nil
}
