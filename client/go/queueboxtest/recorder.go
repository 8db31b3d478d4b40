package queueboxtest

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"maps"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/faketx"
	"github.com/queuebox/queuebox/client/go/internal/private"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Recorder provides a client that records enqueued messages instead of sending them. That includes
// those of [queuebox.Queue.EnqueueTx], so the test's database needs no QueueBox schema. A Recorder
// does not deduplicate or deliver messages. The client accepts declarations, PutSchedule and
// DeleteSchedule, but does not check or run a schedule. Its other calls fail with
// queuebox.ErrUnimplemented. A Recorder is safe for concurrent use.
type Recorder struct {
	// Client is the client to pass to the code under test.
	Client *queuebox.Client

	log *messageLog
}

// Message is a recorded message and its destination queue.
type Message = queuebox.FollowUp

// NewRecorder returns an empty Recorder. The caller must call Close when done. The Recorder leaves
// transactions alone, so it cannot tell whether they commit; see [NewSQLRecorder].
func NewRecorder() *Recorder { return newRecorder(&messageLog{}) }

// NewSQLRecorder returns a Recorder that leaves out a transactional message unless its transaction
// in db has committed. To find out, it writes a number to a table of its own in that transaction.
// It drops the table and closes itself when the test ends. Any SQL database will do. For a pgx
// pool, get db from stdlib.OpenDBFromPool.
func NewSQLRecorder(tb testing.TB, db *sql.DB) *Recorder {
	tb.Helper()
	r := newRecorder(&messageLog{table: newCommitTable(tb, db)})
	tb.Cleanup(r.Close)
	return r
}

func newRecorder(log *messageLog) *Recorder {
	client := newClient(log.respond)
	private.Of[interface{ RecordTx(recorder any) }](client).RecordTx(log)
	return &Recorder{Client: client, log: log}
}

// Close closes the client.
func (r *Recorder) Close() { _ = r.Client.Close() }

// Context returns a context in which r also records the transactional enqueues that do not use its
// client, such as those of sqltx.Enqueue.
func (r *Recorder) Context(ctx context.Context) context.Context { return faketx.With(ctx, r.log) }

// Messages returns the messages enqueued so far, in order.
func (r *Recorder) Messages() []Message { return r.log.messages() }

// Decode selects the messages that a handler of q would receive, by their queue and task. It returns
// their payloads, decoded with the codec of q.
func Decode[T any](q *queuebox.Queue[T], messages []Message) ([]T, error) {
	var payloads []T
	for i, m := range messages {
		if m.Queue == q.Name() && selects(q.Task(), m) {
			var data T
			if err := q.Codec().Unmarshal(m.Payload, &data); err != nil {
				return nil, fmt.Errorf("queueboxtest: decode message %d: %w", i, err)
			}
			payloads = append(payloads, data)
		}
	}
	return payloads, nil
}

// selects reports whether the handler of a task receives m.
func selects(task string, m Message) bool {
	own := (&queuebox.Message{Attributes: m.Attributes}).Task()
	return own == task || (own != "" && task == queuebox.AnyTask)
}

func (l *messageLog) respond(req any) proto.Message {
	l.mu.Lock()
	defer l.mu.Unlock()
	record := func(req *queueboxv1.EnqueueRequest) *queueboxv1.EnqueueResponse {
		l.entries = append(l.entries, entry{message: messageOf(req)})
		return &queueboxv1.EnqueueResponse{MessageId: strconv.Itoa(len(l.entries))}
	}
	switch req := req.(type) {
	case *queueboxv1.EnqueueRequest:
		return record(req)
	case *queueboxv1.BatchEnqueueRequest:
		resp := &queueboxv1.BatchEnqueueResponse{}
		for _, item := range req.GetRequests() {
			resp.Responses = append(resp.Responses, record(item))
		}
		return resp
	case *queueboxv1.DeclareQueueRequest:
		return &queueboxv1.DeclareQueueResponse{}
	case *queueboxv1.PutScheduleRequest:
		return &queueboxv1.PutScheduleResponse{Schedule: req.GetSchedule()}
	case *queueboxv1.DeleteScheduleRequest:
		return &queueboxv1.DeleteScheduleResponse{}
	default:
		return nil
	}
}

func messageOf(r *queueboxv1.EnqueueRequest) Message {
	m := queuebox.NewMessage{
		Payload: bytes.Clone(r.GetPayload()), ContentType: r.GetContentType(),
		Attributes: maps.Clone(r.GetAttributes()), Metadata: maps.Clone(r.GetMetadata()),
		IdempotencyKey: r.GetIdempotencyKey(), OrderingKey: r.GetOrderingKey(), Priority: r.GetPriority(),
		Delay: time.Duration(r.GetDelayMs()) * time.Millisecond, MaxAttempts: r.GetMaxAttempts(),
		GroupKey: r.GetGroupKey(), BatchKey: r.GetBatchKey(), BatchQueue: r.GetBatchQueue(),
		AfterBatch: r.GetAfterBatch(), RequireSuccess: r.GetRequireSuccess(),
		LeaveGroup: r.GetLeaveGroup(), LeaveBatch: r.GetLeaveBatch(),
		ReplacePending: r.GetReplacePending(), MaxDelay: time.Duration(r.GetMaxDelayMs()) * time.Millisecond,
	}
	if t := r.GetAvailableTime(); t != nil {
		m.AvailableTime = t.AsTime()
	}
	if t := r.GetExpireTime(); t != nil {
		m.ExpireTime = t.AsTime()
	}
	return Message{NewMessage: m, Queue: r.GetQueue()}
}

// newClient returns a client that never connects. It passes each request to respond, which returns
// nil for an unsupported request.
func newClient(respond func(req any) proto.Message) *queuebox.Client {
	unsupported := func(method string) error {
		return status.Errorf(codes.Unimplemented, "queueboxtest does not support %s; use package servertest", method)
	}
	unary := func(ctx context.Context, method string, req, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
		if err := ctx.Err(); err != nil {
			return status.FromContextError(err).Err()
		}
		resp := respond(req)
		if resp == nil {
			return unsupported(method)
		}
		proto.Merge(reply.(proto.Message), resp)
		return nil
	}
	stream := func(_ context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, method string, _ grpc.Streamer, _ ...grpc.CallOption) (grpc.ClientStream, error) {
		return nil, unsupported(method)
	}
	client, err := queuebox.Dial("127.0.0.1:0", queuebox.WithLogger(nil), queuebox.WithoutGeneratedKeys(), queuebox.WithInsecure(),
		queuebox.WithDialOptions(grpc.WithUnaryInterceptor(unary), grpc.WithStreamInterceptor(stream)))
	if err != nil {
		panic(err) // the arguments are always valid
	}
	return client
}
