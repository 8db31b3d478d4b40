package mongotx_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/connstring"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/mongotx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/storage/mongodb"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// fixture is a server on MongoDB and an application that shares the database. Each test uses a
// queue with its own name.
type fixture struct {
	db    *mongo.Database
	c     *queuebox.Client
	admin queueboxv1.AdminServiceClient
}

// Rules: E12
func TestTransactions(t *testing.T) {
	t.Parallel()
	url := testdb.MongoDB(t)
	f := &fixture{db: connect(t, url)}
	f.serve(t, url)
	require.NoError(t, f.db.CreateCollection(t.Context(), "orders"))

	for name, test := range map[string]func(*testing.T){
		"completion_commits_with_work":        f.complete,
		"work_that_aborts_is_an_error":        f.aborted,
		"huge_delay_is_capped":                f.hugeDelay,
		"lock_outlasts_lease":                 f.outlast,
		"lost_claim_commits_nothing":          f.lost,
		"retry_and_dead_letter":               f.fail,
		"enqueue_keeps_order_and_keys":        f.enqueue,
		"enqueue_without_a_session_commits":   f.sessionless,
		"enqueue_rejects_invalid_messages":    f.invalid,
		"refused_enqueue_keeps_the_rows":      f.refused,
		"enqueue_passes_the_flow_options":     f.flow,
		"member_joins_another_queues_batch":   f.otherHome,
		"follow_up_inherits_a_closed_batch":   f.inherits,
		"replaced_version_fails_as_cancelled": f.replaced,
		"rpc_follows_a_committed_message":     f.beforeRPC,
		"reference_names_the_original":        f.reference,
		"enqueue_needs_no_server_or_queue":    f.offline,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := f.admin.CreateQueue(t.Context(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: t.Name()}})
			require.NoError(t, err)
			test(t)
		})
	}
}

func connect(t *testing.T, url string) *mongo.Database {
	t.Helper()
	client, err := mongo.Connect(options.Client().ApplyURI(url))
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Disconnect(context.WithoutCancel(t.Context())) })
	parsed, err := connstring.Parse(url)
	require.NoError(t, err)
	return client.Database(parsed.Database)
}

func (f *fixture) serve(t *testing.T, url string) {
	t.Helper()
	store, err := mongodb.Open(t.Context(), mongodb.Config{URL: url, Migrate: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	config := server.DefaultConfig()
	config.Store, config.QueueDefaults.MinLease = store, time.Millisecond
	addr, _ := servertest.Serve(t, config, servertest.AnyPort)
	c, err := queuebox.Dial(addr, queuebox.WithRequestTimeout(time.Minute))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	f.c, f.admin = c, queueboxv1.NewAdminServiceClient(c.Conn())
}

func (f *fixture) add(t *testing.T, m queuebox.NewMessage) {
	t.Helper()
	_, err := f.c.Enqueue(t.Context(), t.Name(), m)
	require.NoError(t, err)
}

func (f *fixture) claim(t *testing.T, lease time.Duration) *queuebox.Handle {
	t.Helper()
	hs, err := f.c.Claim(t.Context(), queuebox.ClaimOptions{Queue: t.Name(), Lease: lease, Wait: 20 * time.Second})
	require.NoError(t, err)
	require.Len(t, hs, 1)
	return hs[0]
}

func (f *fixture) message(t *testing.T, h *queuebox.Handle) *queueboxv1.Message {
	t.Helper()
	got, err := f.admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: t.Name(), MessageId: h.Message().ID})
	require.NoError(t, err)
	return got.GetMessage()
}

func (f *fixture) order(t *testing.T) mongotx.Work {
	t.Helper()
	return func(ctx context.Context) error {
		_, err := f.db.Collection("orders").InsertOne(ctx, bson.M{"test": t.Name()})
		return err
	}
}

func (f *fixture) requireOrders(t *testing.T, want int) {
	t.Helper()
	n, err := f.db.Collection("orders").CountDocuments(t.Context(), bson.M{"test": t.Name()})
	require.NoError(t, err)
	require.EqualValues(t, want, n)
}

func (f *fixture) inTransaction(t *testing.T, work mongotx.Work) error {
	t.Helper()
	session, err := f.db.Client().StartSession()
	require.NoError(t, err)
	defer session.EndSession(t.Context())
	_, err = session.WithTransaction(t.Context(), func(ctx context.Context) (any, error) { return nil, work(ctx) })
	return err
}

var errWork = errors.New("the work failed")

func (f *fixture) complete(t *testing.T) {
	t.Helper()
	f.add(t, queuebox.NewMessage{OrderingKey: "k"})
	f.add(t, queuebox.NewMessage{OrderingKey: "k", Payload: []byte("next")})
	h := f.claim(t, time.Minute)
	_, err := mongotx.Complete(t.Context(), f.db, h, func(ctx context.Context) error { return errors.Join(f.order(t)(ctx), errWork) })
	require.ErrorIs(t, err, errWork)
	_, err = mongotx.Complete(t.Context(), f.db.Client().Database(f.db.Name()+"_other"), h, nil)
	require.ErrorIs(t, err, queuebox.ErrQueueNotFound, "the wrong database")
	f.requireOrders(t, 0)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, f.message(t, h).GetState())

	settled, err := mongotx.Complete(t.Context(), f.db, h, f.order(t))
	require.NoError(t, err)
	require.Equal(t, queuebox.OutcomeCompleted, settled.Outcome)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, f.message(t, h).GetState(), "visible from the commit onward")
	f.requireOrders(t, 1)
	require.Equal(t, "next", string(f.claim(t, time.Minute).Message().Payload), "the ordering key advances")
	require.Equal(t, settled.CompleteTime, f.message(t, h).GetFinishTime().AsTime())
}

func (f *fixture) aborted(t *testing.T) {
	t.Helper()
	f.add(t, queuebox.NewMessage{})
	h := f.claim(t, time.Minute)
	_, err := mongotx.Complete(t.Context(), f.db, h, func(ctx context.Context) error {
		return mongo.SessionFromContext(ctx).AbortTransaction(ctx)
	})
	require.ErrorContains(t, err, "the callback committed or aborted the transaction itself")
	_, err = mongotx.Complete(t.Context(), f.db, h, nil)
	require.NoError(t, err)
}

func (f *fixture) hugeDelay(t *testing.T) {
	t.Helper()
	f.add(t, queuebox.NewMessage{})
	h := f.claim(t, time.Minute)
	_, err := mongotx.Retry(t.Context(), f.db, h, queuebox.RetryAfter(nil, math.MaxInt64), nil)
	require.NoError(t, err)
	m := f.message(t, h)
	require.InDelta(t, 10*365, m.GetAvailableTime().AsTime().Sub(m.GetCreateTime().AsTime()).Hours()/24, 1)
}

func (f *fixture) outlast(t *testing.T) {
	t.Helper()
	f.add(t, queuebox.NewMessage{})
	const lease = 10 * time.Second // it must last until Complete has locked the message
	_, err := mongotx.Complete(t.Context(), f.db, f.claim(t, lease), func(ctx context.Context) error {
		hs, err := f.c.Claim(t.Context(), queuebox.ClaimOptions{Queue: t.Name(), Wait: lease + 2*time.Second})
		require.NoError(t, err)
		require.Empty(t, hs, "the locked message must not be redelivered")
		f.add(t, queuebox.NewMessage{Payload: []byte("other")})
		require.Equal(t, "other", string(f.claim(t, time.Minute).Message().Payload), "it must not block its queue")
		return f.order(t)(ctx)
	})
	require.NoError(t, err)
	f.requireOrders(t, 1)
}

func (f *fixture) lost(t *testing.T) {
	t.Helper()
	// Change the stored claim directly, so that the worker does not learn of its loss.
	for _, change := range []bson.M{{"leaseEnd": time.Now().Add(-time.Hour)}, {"token": make([]byte, 16)}} {
		key := fmt.Sprint(t.Name(), len(change), change)
		f.add(t, queuebox.NewMessage{IdempotencyKey: key})
		h := f.claim(t, time.Hour)
		_, err := f.db.Collection("queuebox").UpdateMany(t.Context(), bson.M{"idempotencyKey": key}, bson.M{"$set": change})
		require.NoError(t, err)
		_, err = mongotx.Complete(t.Context(), f.db, h, f.order(t))
		require.ErrorIs(t, err, queuebox.ErrClaimLost)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, f.message(t, h).GetState())
	}
	f.requireOrders(t, 0)
}

func (f *fixture) fail(t *testing.T) {
	t.Helper()
	f.add(t, queuebox.NewMessage{MaxAttempts: 2})
	for _, want := range []queuebox.Outcome{queuebox.OutcomeRetried, queuebox.OutcomeDead} {
		h := f.claim(t, time.Minute)
		settled, err := mongotx.Retry(t.Context(), f.db, h, queuebox.RetryAfter(errors.New("busy"), 0), f.order(t))
		require.NoError(t, err)
		require.Equal(t, want, settled.Outcome)
		m := f.message(t, h)
		require.Equal(t, "busy", m.GetLastError())
		require.Equal(t, want == queuebox.OutcomeDead, m.GetState() == queueboxv1.MessageState_MESSAGE_STATE_DEAD)
	}
	f.add(t, queuebox.NewMessage{})
	h := f.claim(t, time.Minute)
	settled, err := mongotx.DeadLetter(t.Context(), f.db, h, "invalid", errors.New("no address"), f.order(t))
	require.NoError(t, err)
	require.Equal(t, queuebox.OutcomeDead, settled.Outcome)
	require.Equal(t, "invalid", f.message(t, h).GetReasonCode())
	f.requireOrders(t, 3)
}

func (f *fixture) enqueue(t *testing.T) {
	t.Helper()
	message := func(key, payload string) queuebox.NewMessage {
		return queuebox.NewMessage{OrderingKey: "k", IdempotencyKey: key, Payload: []byte(payload), Attributes: map[string]string{"$a.b": key}}
	}
	enqueue := func(result error, ms ...queuebox.NewMessage) error {
		return f.inTransaction(t, func(ctx context.Context) error {
			if _, err := queuebox.EnqueueTx(ctx, mongotx.Wrap(f.db), nil, t.Name(), ms...); err != nil {
				return err
			}
			return result
		})
	}
	require.ErrorIs(t, enqueue(errWork, message("0", "rolled back")), errWork)
	require.NoError(t, enqueue(nil, message("1", "1"), message("2", "2"), message("1", "1")))
	require.NoError(t, enqueue(nil, message("2", "reused"), message("3", "3")))
	for _, want := range []string{"1", "2", "3"} {
		h := f.claim(t, time.Minute)
		require.Equal(t, want, string(h.Message().Payload))
		require.Equal(t, map[string]string{"$a.b": want}, h.Message().Attributes)
		_, err := h.Complete(t.Context())
		require.NoError(t, err)
	}
	dead, err := f.admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: t.Name()})
	require.NoError(t, err)
	require.Len(t, dead.GetMessages(), 4)
	require.Equal(t, queueboxv1.DeadReason_DEAD_REASON_IDEMPOTENCY_KEY_REUSED, dead.GetMessages()[1].GetDeadReason())
	again, err := f.c.Enqueue(t.Context(), t.Name(), message("2", "2"))
	require.NoError(t, err)
	require.True(t, again.Duplicate, "the dead letter must not take over the idempotency key")
}

// commit enqueues m in a transaction of its own.
func (f *fixture) commit(t *testing.T, queue string, m queuebox.NewMessage, opts ...mongotx.Option) (target queuebox.Target, err error) {
	t.Helper()
	err = f.inTransaction(t, func(ctx context.Context) (err error) {
		target, err = mongotx.Enqueue(ctx, f.db, queue, m, opts...)
		return err
	})
	return target, err
}

func (f *fixture) sessionless(t *testing.T) {
	t.Helper()
	for _, ms := range [][]queuebox.NewMessage{{{}}, {{}, {}}} {
		targets, err := queuebox.EnqueueTx(t.Context(), mongotx.Wrap(f.db), nil, t.Name(), ms...)
		require.NoError(t, err)
		for _, target := range targets {
			require.Equal(t, target.IdempotencyKey, f.claim(t, time.Minute).Message().IdempotencyKey)
		}
	}
}

func (f *fixture) invalid(t *testing.T) {
	t.Helper()
	session, err := f.db.Client().StartSession()
	require.NoError(t, err)
	defer session.EndSession(t.Context())
	require.NoError(t, session.StartTransaction())
	require.NoError(t, session.AbortTransaction(t.Context()))
	_, err = mongotx.Enqueue(mongo.NewSessionContext(t.Context(), session), f.db, t.Name(), queuebox.NewMessage{})
	require.ErrorContains(t, err, "no transaction")
	requireInvalid := func(field string, err error) {
		t.Helper()
		require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
		invalid, _ := errors.AsType[*queuebox.Error](err)
		require.Equal(t, field, invalid.Violations[0].Field)
	}
	_, err = f.commit(t, t.Name(), queuebox.NewMessage{Payload: make([]byte, 7<<20+1)})
	requireInvalid("payload", err)
	require.ErrorIs(t, err, queuebox.ErrPayloadTooLarge)
	for field, m := range map[string]queuebox.NewMessage{
		"ordering_key": {OrderingKey: "\xff"}, "delay_ms": {Delay: math.MaxInt64},
		"available_time": {AvailableTime: time.Unix(-1, 0)}, "expire_time": {ExpireTime: time.Unix(1<<40, 0)},
	} {
		_, err = f.commit(t, t.Name(), m)
		requireInvalid(field, err)
	}
	_, err = f.commit(t, "mail ", queuebox.NewMessage{})
	requireInvalid("queue", err)
	_, err = f.commit(t, t.Name(), queuebox.NewMessage{BatchKey: "b", BatchQueue: "mail "})
	requireInvalid("batch_queue", err)
	f.add(t, queuebox.NewMessage{})
	_, err = mongotx.DeadLetter(t.Context(), f.db, f.claim(t, time.Minute), strings.Repeat("x", 256), nil, nil)
	requireInvalid("reason_code", err)
}

func (f *fixture) refused(t *testing.T) {
	t.Helper()
	first := queuebox.NewMessage{IdempotencyKey: "first"}
	tooLarge := queuebox.NewMessage{Payload: make([]byte, 7<<20+1)}
	write := f.order(t)
	require.NoError(t, f.inTransaction(t, func(ctx context.Context) error {
		if err := write(ctx); err != nil {
			return err
		}
		_, err := queuebox.EnqueueTx(ctx, mongotx.Wrap(f.db), nil, t.Name(), first, tooLarge)
		require.ErrorIs(t, err, queuebox.ErrPayloadTooLarge)
		return write(ctx)
	}))
	f.requireOrders(t, 2)
	_, err := f.c.Cancel(t.Context(), t.Name(), queuebox.Target{IdempotencyKey: first.IdempotencyKey})
	require.ErrorIs(t, err, queuebox.ErrMessageNotFound)
}

func (f *fixture) flow(t *testing.T) {
	t.Helper()
	require.NoError(t, f.inTransaction(t, func(ctx context.Context) error {
		_, err := queuebox.EnqueueTx(ctx, mongotx.Wrap(f.db), nil, t.Name(),
			queuebox.NewMessage{AfterBatch: "b", RequireSuccess: true, Payload: []byte("held")},
			queuebox.NewMessage{AfterBatch: "b", Payload: []byte("callback")},
			queuebox.NewMessage{OrderingKey: "o", GroupKey: "g", BatchKey: "b", Payload: []byte("member")})
		return err
	}))
	member := f.claim(t, time.Minute)
	require.Equal(t, "member", string(member.Message().Payload))
	stored := f.message(t, member)
	require.Equal(t, []string{"o", "g", "b", t.Name()},
		[]string{stored.GetOrderingKey(), stored.GetGroupKey(), stored.GetBatchKey(), stored.GetBatchQueue()})
	_, err := mongotx.DeadLetter(t.Context(), f.db, member, "", nil, nil)
	require.NoError(t, err)
	require.NotEmpty(t, f.message(t, member).GetLastError(), "K19: every failure has an error text")
	require.Equal(t, "callback", string(f.claim(t, time.Minute).Message().Payload))

	// The replacement is due at once only if the maximum delay counts from the first message.
	f.add(t, queuebox.NewMessage{OrderingKey: "k", Delay: time.Hour})
	_, err = f.commit(t, t.Name(), queuebox.NewMessage{
		OrderingKey: "k", ReplacePending: true, MaxDelay: time.Millisecond, AvailableTime: time.Now().Add(time.Hour), Payload: []byte("new"),
	})
	require.NoError(t, err)
	require.Equal(t, "new", string(f.claim(t, time.Minute).Message().Payload))
}

func (f *fixture) otherHome(t *testing.T) {
	t.Helper()
	home := t.Name() + "_home"
	_, err := f.commit(t, t.Name(), queuebox.NewMessage{BatchKey: "b", BatchQueue: home})
	require.NoError(t, err)
	member := f.claim(t, time.Minute)
	_, err = f.commit(t, home, queuebox.NewMessage{AfterBatch: "b"})
	require.NoError(t, err)
	_, err = mongotx.Complete(t.Context(), f.db, member, nil)
	require.NoError(t, err)
	callbacks, err := f.c.Claim(t.Context(), queuebox.ClaimOptions{Queue: home, Wait: 20 * time.Second})
	require.NoError(t, err)
	require.Len(t, callbacks, 1)
	require.Equal(t, queuebox.BatchOutcome{Completed: 1}, callbacks[0].Message().BatchOutcome)
}

func (f *fixture) inherits(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	f.add(t, queuebox.NewMessage{GroupKey: "acme", BatchKey: "b"})
	f.add(t, queuebox.NewMessage{AfterBatch: "b"})
	_, err := f.claim(t, time.Minute).DeadLetter(ctx, "", nil)
	require.NoError(t, err)
	_, err = f.claim(t, time.Minute).Complete(ctx)
	require.NoError(t, err)
	_, err = f.admin.RedriveMessages(ctx, &queueboxv1.RedriveMessagesRequest{Queue: t.Name(), All: true})
	require.NoError(t, err)

	q := queuebox.NewQueue[int](f.c, t.Name())
	h := f.claim(t, time.Minute)
	require.NoError(t, q.FollowUp(h, 3, queuebox.WithIdempotencyKey("next")))
	_, err = mongotx.Complete(ctx, f.db, h, nil)
	require.NoError(t, err)
	m := f.claim(t, time.Minute).Message()
	require.Equal(t, []string{"next", "acme", "b"}, []string{m.IdempotencyKey, m.GroupKey, m.BatchKey})
	again, err := q.Enqueue(ctx, 3, queuebox.WithIdempotencyKey("next"))
	require.NoError(t, err)
	require.True(t, again.Duplicate, "what a message inherits is not its content")
}

func (f *fixture) replaced(t *testing.T) {
	t.Helper()
	version := queuebox.NewMessage{OrderingKey: "k", ReplacePending: true}
	f.add(t, version)
	for _, step := range []struct {
		settle func(*queuebox.Handle) (queuebox.Settled, error)
		want   queuebox.Outcome
		state  queueboxv1.MessageState
	}{
		{func(h *queuebox.Handle) (queuebox.Settled, error) {
			return mongotx.Retry(t.Context(), f.db, h, nil, nil)
		}, queuebox.OutcomeCancelled, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED},
		{func(h *queuebox.Handle) (queuebox.Settled, error) {
			return mongotx.DeadLetter(t.Context(), f.db, h, "", nil, nil)
		}, queuebox.OutcomeCancelled, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED},
		{func(h *queuebox.Handle) (queuebox.Settled, error) {
			return mongotx.Complete(t.Context(), f.db, h, nil)
		}, queuebox.OutcomeCompleted, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED},
	} {
		h := f.claim(t, time.Minute)
		f.add(t, version)
		settled, err := step.settle(h)
		require.NoError(t, err)
		require.Equal(t, step.want, settled.Outcome)
		require.Equal(t, step.state, f.message(t, h).GetState())
	}
}

func (f *fixture) beforeRPC(t *testing.T) {
	t.Helper()
	const rounds = 3 // background ingestion could win one by chance
	for i := range rounds {
		_, err := f.commit(t, t.Name(), queuebox.NewMessage{OrderingKey: "k", Payload: []byte{byte(2 * i)}})
		require.NoError(t, err)
		f.add(t, queuebox.NewMessage{OrderingKey: "k", Payload: []byte{byte(2*i + 1)}})
	}
	for want := range byte(2 * rounds) {
		h := f.claim(t, time.Minute)
		require.Equal(t, []byte{want}, h.Message().Payload)
		_, err := h.Complete(t.Context())
		require.NoError(t, err)
	}
}

func (f *fixture) reference(t *testing.T) {
	t.Helper()
	id := func(target queuebox.Target) string {
		got, err := f.admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: t.Name(), IdempotencyKey: target.IdempotencyKey})
		require.NoError(t, err)
		return got.GetMessage().GetMessageId()
	}
	generated, err := f.commit(t, t.Name(), queuebox.NewMessage{})
	require.NoError(t, err)
	original := id(generated)
	require.Equal(t, f.claim(t, time.Minute).Message().ID, original)
	duplicate, err := f.commit(t, t.Name(), queuebox.NewMessage{IdempotencyKey: generated.IdempotencyKey})
	require.NoError(t, err)
	require.Equal(t, original, id(duplicate))
}

// fixedTracer adds the same trace context to every message.
type fixedTracer struct{ queuebox.Tracer }

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func (fixedTracer) StartEnqueue(ctx context.Context, _ string, _ int) (context.Context, func(error)) {
	return ctx, func(error) {}
}

func (fixedTracer) Inject(_ context.Context, metadata map[string]string) map[string]string {
	traced := map[string]string{"traceparent": traceparent}
	maps.Copy(traced, metadata)
	return traced
}

func (f *fixture) offline(t *testing.T) {
	t.Helper()
	url := testdb.MongoDB(t)
	_, _, err := mongodb.Migrate(t.Context(), mongodb.Config{URL: url})
	require.NoError(t, err)
	own := &fixture{db: connect(t, url)}
	m := queuebox.NewMessage{Payload: make([]byte, 128<<10), Metadata: map[string]string{"request": "7"}}
	_, err = own.commit(t, t.Name(), m, mongotx.WithTracer(fixedTracer{}))
	require.NoError(t, err)

	own.serve(t, url)
	got := own.claim(t, time.Minute).Message()
	require.Equal(t, m.Payload, got.Payload)
	require.Equal(t, map[string]string{"request": "7", "traceparent": traceparent}, got.Metadata)
}
