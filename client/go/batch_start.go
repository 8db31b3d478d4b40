package queuebox

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"

	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// StartBatch puts at most this much in one request, unless a single message is larger.
const (
	maxRequestMessages = 1000
	maxRequestBytes    = 8 << 20
)

// Member is a message for [Queue.StartBatch]. [Queue.Member] returns one.
type Member struct {
	NewMessage

	// Queue is the member's queue. The default is the callback's.
	Queue string

	unencodable *violation
	settings    *QueueSettings
}

// Member returns a message for q, to pass to the StartBatch method of any queue. If data cannot be
// encoded, StartBatch returns the error.
func (q *Queue[T]) Member(data T, opts ...EnqueueOption) Member {
	m, v := q.encode(data, opts)
	return Member{NewMessage: m, Queue: q.name, unencodable: v, settings: q.settings}
}

// StartedBatch is the result of [Queue.StartBatch].
type StartedBatch struct {
	// Key identifies the batch in the callback's queue. It is empty if there were no members.
	Key string
	// Members has one entry per member, in input order.
	Members []Enqueued
	// Callback is the message that runs after the members.
	Callback Enqueued
}

// StartBatch enqueues the members, and adds data to q as a callback that runs once they have all
// finished. The options apply to the callback, whose handler finds the counts in
// Message.BatchOutcome. See [Client.StartBatch] for retries and empty lists.
func (q *Queue[T]) StartBatch(ctx context.Context, members []Member, data T, opts ...EnqueueOption) (StartedBatch, error) {
	callback, v := q.encode(data, opts)
	if v != nil {
		return StartedBatch{}, v.err("start batch")
	}
	q.client.declareInBackground(q.name, q.settings)
	return q.client.StartBatch(ctx, q.name, members, callback)
}

// StartBatch enqueues any number of members as a new [Batch], and adds its callback to queue.
// Without members there is no batch: the callback runs at once, with a zero BatchOutcome.
//
// A batch of 1000 or more members, or of more than 8 MiB, takes several requests, and the callback
// is in the last. If one fails, some members may therefore run without a callback. The result's Key
// is set even then, as is "batch_key" in [Error.Metadata]. Cancel the batch, or finish it: repeat
// the call with that key as the callback's IdempotencyKey, and the same members in the same order.
//
// Without an IdempotencyKey, each call generates a key. Choose one to recover from a crash too.
func (c *Client) StartBatch(ctx context.Context, queue string, members []Member, callback NewMessage) (StartedBatch, error) {
	key := cmp.Or(callback.IdempotencyKey, newKey("batch"))
	requests, v := batchRequests(queue, key, members, &callback)
	if v != nil {
		return StartedBatch{}, v.err("start batch")
	}

	for i := range members {
		c.declareInBackground(requests[i].GetQueue(), members[i].settings)
	}

	results, err := c.sendBatch(ctx, queue, requests, &callback)
	if e, ok := errors.AsType[*Error](err); ok {
		e.MaybeApplied = e.MaybeApplied || len(results) > 0
		metadata := map[string]string{"batch_key": key}
		maps.Copy(metadata, e.Metadata)
		e.Metadata = metadata
	}
	if err != nil {
		return StartedBatch{Key: key}, fmt.Errorf("%w (batch key %s)", err, key)
	}

	if len(members) == 0 {
		return StartedBatch{Callback: results[0]}, nil
	}
	return StartedBatch{Key: key, Members: results[:len(members)], Callback: results[len(members)]}, nil
}

// sendBatch sends the requests in order. After an error, it returns the results so far.
func (c *Client) sendBatch(ctx context.Context, queue string, requests []*queueboxv1.EnqueueRequest, callback *NewMessage) ([]Enqueued, error) {
	results := make([]Enqueued, 0, len(requests))
	for len(requests) > 0 {
		n := fitting(requests)
		responses, err := c.sendEnqueues(ctx, "start batch", queue, retryAlways, requests[:n])
		if err != nil {
			return results, err
		}

		for _, r := range responses {
			sent, err := enqueuedOf(r, callback) // only the callback's key makes a call a repeat
			if err != nil {
				return results, err
			}
			results = append(results, sent)
		}
		requests = requests[n:]
	}
	return results, nil
}

// batchRequests returns the members followed by the callback, each with an idempotency key.
func batchRequests(queue, key string, members []Member, callback *NewMessage) ([]*queueboxv1.EnqueueRequest, *violation) {
	if callback.AfterBatch != "" {
		return nil, invalid("after_batch", "is set by StartBatch")
	}

	last := callback.request(queue)
	last.IdempotencyKey = key
	last.AfterBatch = key
	if v := checkEnqueue(last); v != nil {
		return nil, v
	}
	if len(members) == 0 {
		last.AfterBatch = ""
		last.RequireSuccess = false
	}

	// The hash keeps the keys short, and apart from those of a batch with another home.
	prefix := sha256.Sum256([]byte(queue + "\x00" + key))
	requests := make([]*queueboxv1.EnqueueRequest, 0, len(members)+1)
	for i := range members {
		m := &members[i]
		r := m.request(cmp.Or(m.Queue, queue))
		r.IdempotencyKey = cmp.Or(m.IdempotencyKey, fmt.Sprintf("batch-%x-%d", prefix[:16], i))
		r.BatchKey = key
		r.BatchQueue = queue
		if v := cmp.Or(m.check(), checkEnqueue(r)); v != nil {
			return nil, v.in("members", i)
		}
		requests = append(requests, r)
	}
	return append(requests, last), nil
}

func (m *Member) check() *violation {
	switch {
	case m.unencodable != nil:
		v := *m.unencodable // the caller changes it
		return &v
	case m.BatchKey != "" || m.BatchQueue != "":
		return invalid("batch_key", "and batch_queue are set by StartBatch")
	}
	return nil
}

// fitting returns how many of the requests to send in the next RPC.
func fitting(requests []*queueboxv1.EnqueueRequest) int {
	bytes := 0
	for n, r := range requests {
		bytes += proto.Size(r)
		if n > 0 && (n == maxRequestMessages || bytes > maxRequestBytes) {
			return n
		}
	}
	return len(requests)
}
