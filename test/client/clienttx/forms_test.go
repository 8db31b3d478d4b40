package clienttx_test

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

const (
	pending   = queueboxv1.MessageState_MESSAGE_STATE_PENDING
	completed = queueboxv1.MessageState_MESSAGE_STATE_COMPLETED
	dead      = queueboxv1.MessageState_MESSAGE_STATE_DEAD
)

// The subtests share one database per engine, because creating it takes longer than they do.
//
// Rules: CF1, CF2, CF4, CF5, CF6, CF7
func TestForms_ClaimForms(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		t.Parallel()
		run := func(name string, test func(*testing.T, testQueue)) {
			t.Run(name, func(t *testing.T) {
				w.exec(t, "DELETE FROM invoice")
				test(t, w.create(t, &queueboxv1.Queue{Queue: name}))
			})
		}
		run("CF7_unsupported_setups_fail_at_start", unsupportedSetups)
		if w.name == "sqltx/mssql" {
			return
		}
		run("CF4_CF5_equal_keys_do_not_overlap", equalKeys)
		run("CF4_busy_key_backs_off", busyKey)
		run("advisory_lock_handler_receives_only_its_tasks", advisoryTasks)
		if w.name == "sqltx/sqlite" {
			return
		}
		run("row_lock_handler_receives_only_its_tasks", rowLockTasks)
		run("CF1_writes_commit_with_the_outcome", rowLockOutcomes)
		run("CF3_repeated_transaction_failure_counts_an_attempt", rowLockAborts)
		run("CF1_handler_that_ends_the_transaction_repeats_no_writes", rowLockEndings)
		run("CF2_take_selects_like_a_claim", takeSelects)
		run("CF2_F2_take_reports_the_group_and_the_batches", takeReportsBatches)
		run("CF2_CF3_open_transaction_locks_one_message", rowLockIsInvisible)
		run("CF5_CF6_failed_connection_cancels_the_handler", advisoryConnection)
		run("CF6_failed_connection_cancels_a_row_lock_handler", rowLockConnection)
		run("CF7_short_database_timeouts_fail_at_start", shortTimeouts)
		run("CF4_crash_after_a_new_stream_ends_the_lease", crashOnSecondStream)
	})
}

// testQueue is a queue that belongs to one subtest.
type testQueue struct {
	*fixture

	admin  queueboxv1.AdminServiceClient
	config queuebox.WorkerConfig
}

func (w *fixture) create(t *testing.T, q *queueboxv1.Queue) testQueue {
	t.Helper()
	admin := queueboxv1.NewAdminServiceClient(w.client.Conn())
	_, err := admin.CreateQueue(t.Context(), &queueboxv1.CreateQueueRequest{Queue: q})
	require.NoError(t, err)
	return testQueue{w, admin, queuebox.WorkerConfig{Queue: q.GetQueue(), WorkerID: "tester"}}
}

func (q testQueue) add(t *testing.T, payload string, m queuebox.NewMessage) string {
	t.Helper()
	m.Payload = []byte(payload)
	got, err := q.client.Enqueue(t.Context(), q.config.Queue, m)
	require.NoError(t, err)
	return got.MessageID
}

func (q testQueue) messageTable() string {
	if q.name == "sqltx/mysql" {
		return "message"
	}
	return "queuebox.message"
}

// await waits until a message has the given state.
func (q testQueue) await(t *testing.T, id string, state queueboxv1.MessageState) (m *queueboxv1.Message) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		got, err := q.admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: q.config.Queue, MessageId: id})
		require.NoError(c, err)
		m = got.GetMessage()
		require.Equal(c, state, m.GetState())
	}, time.Minute, 10*time.Millisecond)
	return m
}

// start runs a worker until the returned function is called or the test ends.
func start[H any](t *testing.T, q testQueue, run func(context.Context, *queuebox.Client, queuebox.WorkerConfig, H) error, handler H) func() error {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, q.client, q.config, handler) }()
	stop := sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	t.Cleanup(func() { assert.NoError(t, stop()) })
	return stop
}

func receive[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		require.Fail(t, "the handler did not report")
	}
	return v
}

func unsupportedSetups(t *testing.T, q testQueue) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	crowded, missing := q.config, queuebox.WorkerConfig{Queue: "missing"}
	crowded.Concurrency = 10_000
	prefetching := q.config
	prefetching.Prefetch = 1
	require.ErrorContains(t, q.rowLock(ctx, q.client, prefetching, nil), "cannot prefetch")
	require.ErrorContains(t, q.advisoryLock(ctx, q.client, prefetching, nil), "cannot prefetch")

	switch q.name {
	case "sqltx/mssql":
		require.ErrorIs(t, q.advisoryLock(ctx, q.client, q.config, nil), queuebox.ErrUnimplemented)
		fallthrough
	case "sqltx/sqlite":
		require.ErrorIs(t, q.rowLock(ctx, q.client, q.config, nil), queuebox.ErrUnimplemented)
	default:
		require.ErrorIs(t, q.rowLock(ctx, q.client, missing, nil), queuebox.ErrQueueNotFound)
		require.ErrorContains(t, q.rowLock(ctx, q.client, crowded, nil), "must be below the pool size")
		require.ErrorContains(t, q.advisoryLock(ctx, q.client, crowded, nil), "must be below the pool size")
		for _, limited := range []*queueboxv1.Queue{{Queue: "L1", MaxInFlight: new(int32(1))}, {Queue: "L2", MaxClaimsPerSecond: new(float64(1))}} {
			require.ErrorContains(t, q.rowLock(ctx, q.client, q.create(t, limited).config, nil), "queue_has_limits")
		}
	}
}

func rowLockOutcomes(t *testing.T, q testQueue) {
	t.Helper()
	once := queuebox.NewMessage{MaxAttempts: 1}
	retried, rejected := q.add(t, "retry", queuebox.NewMessage{}), q.add(t, "reject", queuebox.NewMessage{})
	panicked, invalid := q.add(t, "panic", once), q.add(t, "invalid", once)
	stop := start(t, q, q.rowLock, func(ctx context.Context, tx tx, m *queuebox.Message) error {
		// The first attempt's row must be gone, or the second attempt's insert would fail.
		if err := tx.exec(ctx, fmt.Sprintf("INSERT INTO invoice VALUES (%d)", m.Payload[2])); err != nil {
			return err
		}
		switch string(m.Payload) {
		case "reject":
			return queuebox.Reject("bad", errors.New("invalid order"))
		case "panic":
			panic("boom")
		case "invalid":
			return tx.exec(ctx, "SELECT n FROM no_such_table")
		}
		if m.LastError != "not yet" {
			return queuebox.RetryAfter(errors.New("not yet"), time.Millisecond)
		}
		return nil
	})
	require.EqualValues(t, 2, q.await(t, retried, completed).GetAttempt())
	require.Equal(t, "bad", q.await(t, rejected, dead).GetReasonCode())
	require.Equal(t, "panic: boom", q.await(t, panicked, dead).GetLastError())
	require.Contains(t, q.await(t, invalid, dead).GetLastError(), "no_such_table")
	require.NoError(t, stop())
	require.Equal(t, 1, q.count(t, "invoice"))

	q.config.HandlerTimeout = time.Millisecond
	slow := q.add(t, "slow", once)
	start(t, q, q.rowLock, func(ctx context.Context, _ tx, _ *queuebox.Message) error {
		<-ctx.Done()
		return nil
	})
	require.Contains(t, q.await(t, slow, dead).GetLastError(), "handler timed out")
}

// The handler's ROLLBACK stands in for any failure that ends the transaction, such as a timeout
// during a statement. The worker has one handler, so the first message could block the second.
func rowLockAborts(t *testing.T, q testQueue) {
	t.Helper()
	once := queuebox.NewMessage{MaxAttempts: 1}
	always, transient := q.add(t, "always", once), q.add(t, "transient", once)
	runs := map[string]int{}
	stop := start(t, q, q.rowLock, func(ctx context.Context, tx tx, m *queuebox.Message) error {
		if runs[m.ID]++; m.ID == always || runs[m.ID] == 1 {
			return errors.Join(errors.New("aborted"), tx.exec(ctx, "ROLLBACK"))
		}
		return nil
	})
	require.Contains(t, q.await(t, always, dead).GetLastError(), "aborted; the transaction failed")
	require.EqualValues(t, 1, q.await(t, transient, completed).GetAttempt())
	require.NoError(t, stop())
	require.Equal(t, map[string]int{always: 2, transient: 2}, runs)
}

func rowLockEndings(t *testing.T, q testQueue) {
	t.Helper()
	ids := make([]string, len(endings))
	for i := range endings {
		ids[i] = q.add(t, string(rune(i)), queuebox.NewMessage{MaxAttempts: 2})
	}
	q.config.Concurrency = 2
	var runs atomic.Int32
	stop := start(t, q, q.rowLock, func(ctx context.Context, tx tx, m *queuebox.Message) error {
		i := int(m.Payload[0])
		if err := insert(1000*i+int(runs.Add(1)))(ctx, tx); err != nil {
			return err
		}
		return endings[i].end(tx, ctx)
	})
	for i, e := range endings {
		m, rows := q.await(t, ids[i], dead), 0
		if e.commits && !q.isPostgres() {
			require.Equal(t, "handler_committed", m.GetReasonCode(), e.name)
			rows = 1
		} else {
			require.Contains(t, m.GetLastError(), "a callback must not commit", e.name)
		}
		require.Equal(t, rows, q.count(t, fmt.Sprintf("invoice WHERE n BETWEEN %d AND %d", 1000*i, 1000*i+999)), e.name)
	}
	require.NoError(t, stop())
}

// requireNothingToTake runs the take statement and checks that it claims no message.
func (q testQueue) requireNothingToTake(t *testing.T) {
	t.Helper()
	out, err := queueboxv1.NewAdminServiceClient(q.client.Conn()).GetTransactionSql(t.Context(), &queueboxv1.GetTransactionSqlRequest{Queue: q.config.Queue})
	require.NoError(t, err)
	statements := map[string]string{}
	for _, s := range out.GetStatements() {
		statements[s.GetName()] = s.GetSql()
	}
	take := strings.NewReplacer("$1", "'direct'", "$2", "60000", "?, ?", "'direct', 60000").Replace(statements["take"])
	q.exec(t, take) // commits any claim that it makes
	require.Zero(t, q.count(t, q.messageTable()+" WHERE worker_id = 'direct'"))
}

func takeReportsBatches(t *testing.T, q testQueue) {
	t.Helper()
	const inner = "<ключ \"😀\">"
	for range 3 {
		id := q.add(t, "cancelled", queuebox.NewMessage{BatchKey: inner})
		_, err := q.client.Cancel(t.Context(), q.config.Queue, queuebox.Target{MessageID: id})
		require.NoError(t, err)
	}
	for _, payload := range []string{"completed", "dead", "dead"} {
		q.add(t, payload, queuebox.NewMessage{BatchKey: inner})
	}
	q.add(t, "callback", queuebox.NewMessage{GroupKey: "acme", BatchKey: "outer", BatchQueue: "home", AfterBatch: inner})
	taken := make(chan *queuebox.Message, 1)
	start(t, q, q.rowLock, func(_ context.Context, _ tx, m *queuebox.Message) error {
		switch string(m.Payload) {
		case "dead":
			return queuebox.Reject("bad", errors.New("failed"))
		case "callback":
			taken <- m
		}
		return nil
	})
	m := receive(t, taken)
	require.Equal(t, []string{"acme", "outer", "home", inner}, []string{m.GroupKey, m.BatchKey, m.BatchQueue, m.AfterBatch})
	require.Equal(t, queuebox.BatchOutcome{Completed: 1, Dead: 2, Cancelled: 3}, m.BatchOutcome)
}

func takeSelects(t *testing.T, q testQueue) {
	t.Helper()
	// Nothing renews a claim that is made without the client library.
	abandon := func(payload string, m queuebox.NewMessage) string {
		id := q.add(t, payload, m)
		out, err := queueboxv1.NewWorkerServiceClient(q.client.Conn()).Claim(t.Context(),
			&queueboxv1.ClaimRequest{Queue: q.config.Queue, LeaseMs: 600_000, WaitMs: 20_000})
		require.NoError(t, err)
		require.Len(t, out.GetMessages(), 1)
		return id
	}
	abandon("leased", queuebox.NewMessage{OrderingKey: "held"})
	cancelled := abandon("cancelled", queuebox.NewMessage{})
	abandon("exhausted", queuebox.NewMessage{MaxAttempts: 1})
	expired := abandon("lease expired", queuebox.NewMessage{Priority: -1})
	_, err := queuebox.NewQueue[any](q.client, q.config.Queue).Cancel(t.Context(), queuebox.Target{MessageID: cancelled})
	require.NoError(t, err)
	q.add(t, "parked", queuebox.NewMessage{OrderingKey: "held"})
	q.add(t, "delayed", queuebox.NewMessage{Delay: time.Hour})
	q.add(t, "expired", queuebox.NewMessage{ExpireTime: time.Now().Add(-time.Hour)})
	q.requireNothingToTake(t)

	_, err = q.admin.PauseQueue(t.Context(), &queueboxv1.PauseQueueRequest{Queue: q.config.Queue})
	require.NoError(t, err)
	q.exec(t, "UPDATE "+q.messageTable()+" SET lease_end = claim_time WHERE state = 1 AND key_id IS NULL")
	due := q.add(t, "due", queuebox.NewMessage{Delay: time.Millisecond, Priority: 2})
	plain := q.add(t, "plain", queuebox.NewMessage{})
	full := queuebox.NewMessage{
		ContentType: "text/plain", Attributes: map[string]string{"a": "é"}, Metadata: map[string]string{"m": "1"},
		IdempotencyKey: "once", OrderingKey: "ключ", Priority: 1, MaxAttempts: 7, ExpireTime: time.Now().Add(time.Hour).Truncate(time.Second).UTC(),
	}
	urgent := q.add(t, "urgent", full)
	_, err = q.admin.UpdateQueue(t.Context(), &queueboxv1.UpdateQueueRequest{
		Queue: &queueboxv1.Queue{Queue: q.config.Queue, MaxAttempts: new(int32(33))},
	})
	require.NoError(t, err)
	q.requireNothingToTake(t)
	_, err = q.admin.ResumeQueue(t.Context(), &queueboxv1.ResumeQueueRequest{Queue: q.config.Queue})
	require.NoError(t, err)

	taken := make(chan *queuebox.Message, 20)
	stop := start(t, q, q.rowLock, func(_ context.Context, _ tx, m *queuebox.Message) error {
		taken <- m
		return nil
	})
	m := receive(t, taken)
	require.Equal(t, due, m.ID)
	require.EqualValues(t, 33, m.MaxAttempts, "the queue's current limit")
	m = receive(t, taken)
	require.Equal(t, &queuebox.Message{
		ID: urgent, Queue: q.config.Queue, Payload: []byte("urgent"), ContentType: full.ContentType, Attributes: full.Attributes,
		Metadata: full.Metadata, IdempotencyKey: "once", OrderingKey: full.OrderingKey, Priority: 1, Attempt: 1, MaxAttempts: 7,
		CreateTime: m.CreateTime, AvailableTime: m.AvailableTime, ClaimTime: m.ClaimTime, ExpireTime: full.ExpireTime,
	}, m)
	stored := q.await(t, urgent, completed)
	require.Equal(t, stored.GetCreateTime().AsTime().UnixMilli(), m.CreateTime.UnixMilli())
	require.Equal(t, stored.GetClaimTime().AsTime().UnixMilli(), m.ClaimTime.UnixMilli())
	require.Equal(t, plain, receive(t, taken).ID)
	require.Equal(t, expired, receive(t, taken).ID)
	stored = q.await(t, expired, completed)
	require.EqualValues(t, 2, stored.GetAttempt())
	require.Len(t, stored.GetFailedAttempts(), 1, "S16")
	require.NoError(t, stop())
	q.requireNothingToTake(t)
}

func rowLockIsInvisible(t *testing.T, q testQueue) {
	t.Helper()
	q.add(t, "leased", queuebox.NewMessage{})
	leased, err := q.client.Claim(t.Context(), queuebox.ClaimOptions{Queue: q.config.Queue, Wait: 20 * time.Second})
	require.NoError(t, err)
	require.Len(t, leased, 1)
	stuck, next := q.add(t, "stuck", queuebox.NewMessage{}), q.add(t, "next", queuebox.NewMessage{})
	started := make(chan string, 2)
	q.config.Concurrency, q.config.StopTimeout = 2, time.Second
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		ended <- q.rowLock(ctx, q.client, q.config, func(ctx context.Context, _ tx, m *queuebox.Message) error {
			if m.ID == stuck {
				started <- m.ID
				<-ctx.Done()
			}
			return ctx.Err()
		})
	}()
	receive(t, started)
	q.await(t, next, completed)
	require.Zero(t, q.await(t, stuck, pending).GetAttempt())
	_, err = leased[0].Complete(t.Context())
	require.NoError(t, err, "take must not lock the leased message that it passed")

	cancel()
	if err := receive(t, ended); err != nil { // on a busy machine, the rollback can outlast StopTimeout
		require.ErrorIs(t, err, queuebox.ErrStopped)
	}
	start(t, q, q.rowLock, func(context.Context, tx, *queuebox.Message) error { return nil })
	require.EqualValues(t, 1, q.await(t, stuck, completed).GetAttempt(), "shutdown must not count an attempt")
}

func equalKeys(t *testing.T, q testQueue) {
	t.Helper()
	key := t.Name() // MySQL's locks are shared by all databases of a server
	first := q.add(t, key, queuebox.NewMessage{})
	entered, proceed := make(chan string, 10), make(chan struct{})
	finish := sync.OnceFunc(func() { close(proceed) })
	defer finish()
	q.config.Concurrency = 2
	start(t, q, q.advisoryLock, func(_ context.Context, m *queuebox.Message) (string, error) {
		if m.Attempt > 1 || m.ID != first {
			return "", errors.New("unexpected delivery")
		}
		entered <- m.ID
		<-proceed
		return "INSERT INTO invoice VALUES (1)", nil
	})
	receive(t, entered)

	other := q.create(t, &queueboxv1.Queue{Queue: "other"})
	second, unrelated := other.add(t, key, queuebox.NewMessage{}), other.add(t, key+" 2", queuebox.NewMessage{})
	start(t, other, q.advisoryLock, func(_ context.Context, m *queuebox.Message) (string, error) {
		if m.ID == unrelated {
			return "INSERT INTO invoice VALUES (3)", nil
		}
		entered <- m.ID
		return "INSERT INTO invoice VALUES (2)", nil
	})
	// That worker has one handler, so it has now tried the second message.
	other.await(t, unrelated, completed)
	require.Empty(t, entered)
	finish()
	q.await(t, first, completed)
	require.EqualValues(t, 1, other.await(t, second, completed).GetAttempt(), "a busy lock must not count an attempt")
	require.Equal(t, 3, q.count(t, "invoice"))
}

func busyKey(t *testing.T, q testQueue) {
	t.Helper()
	const waiting = 30
	var longest atomic.Int64 // the longest delay of a release, in milliseconds
	c, err := queuebox.Dial(q.replica(t, 0), queuebox.WithDialOptions(grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			if release, ok := req.(*queueboxv1.ReleaseRequest); ok {
				longest.Store(max(longest.Load(), release.GetDelayMs()))
			}
			return invoke(ctx, method, req, reply, cc, opts...)
		})))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	key, entered, proceed := t.Name(), make(chan struct{}), make(chan struct{})
	finish := sync.OnceFunc(func() { close(proceed) })
	defer finish()
	first := q.add(t, key, queuebox.NewMessage{})
	w := *q.fixture
	w.client = c
	q.config.Concurrency, q.fixture, q.admin = 2, &w, queueboxv1.NewAdminServiceClient(c.Conn())
	start(t, q, q.advisoryLock, func(_ context.Context, m *queuebox.Message) (string, error) {
		if m.ID == first {
			close(entered)
			<-proceed
		}
		return "SELECT 1", nil
	})
	receive(t, entered)
	var last string
	for range waiting {
		last = q.add(t, key, queuebox.NewMessage{})
	}
	q.await(t, q.add(t, key+" 2", queuebox.NewMessage{}), completed)
	require.GreaterOrEqual(t, longest.Load(), int64(waiting*50/2))
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		got, err := q.admin.ExplainQueue(t.Context(), &queueboxv1.ExplainQueueRequest{Queue: q.config.Queue})
		require.NoError(c, err)
		require.Equal(c, queueboxv1.QueueCause_QUEUE_CAUSE_REPEATED_RELEASES, got.GetFindings()[0].GetCause())
	}, time.Minute, 100*time.Millisecond)
	finish()
	require.EqualValues(t, 1, q.await(t, last, completed).GetAttempt())
}

func advisoryConnection(t *testing.T, q testQueue) {
	t.Helper()
	id := q.add(t, t.Name(), queuebox.NewMessage{})
	entered, cause := make(chan struct{}), make(chan error, 1)
	stop := start(t, q, q.advisoryLock, func(ctx context.Context, m *queuebox.Message) (string, error) {
		if m.Attempt == 1 {
			close(entered)
			<-ctx.Done()
			cause <- context.Cause(ctx)
		}
		return fmt.Sprintf("INSERT INTO invoice VALUES (%d)", m.Attempt), nil
	})
	receive(t, entered)
	// Compute the published hash independently of the server's SQL.
	sum := sha256.Sum256([]byte(t.Name()))
	held := fmt.Sprintf("pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND classid = %d AND objid = %d",
		binary.BigEndian.Uint32(sum[:]), binary.BigEndian.Uint32(sum[4:]))
	if q.name == "sqltx/mysql" {
		held = fmt.Sprintf("(SELECT 1) AS one WHERE IS_USED_LOCK('queuebox-%x') IS NOT NULL", sum[:8])
	}
	require.Equal(t, 1, q.count(t, held))

	q.cut.Cut()
	require.ErrorIs(t, receive(t, cause), queuebox.ErrClaimLost)
	q.await(t, id, completed)
	require.NoError(t, stop())
	require.Equal(t, []int{0, 1}, []int{q.count(t, "invoice WHERE n = 1"), q.count(t, "invoice")})
	require.Zero(t, q.count(t, held))
}

func rowLockConnection(t *testing.T, q testQueue) {
	t.Helper()
	id := q.add(t, "cut", queuebox.NewMessage{})
	entered, cause, runs := make(chan struct{}), make(chan error, 1), 0
	stop := start(t, q, q.rowLock, func(ctx context.Context, tx tx, _ *queuebox.Message) error {
		if runs++; runs > 1 {
			// The check of a healthy connection must not cancel the handler.
			checked := q.cut.CutAt(proxy.BeforeRequest, func(s proxy.Statement) bool { return strings.EqualFold(s.SQL, "rollback") })
			select {
			case <-checked.Done():
			case <-ctx.Done():
			}
			return insert(runs)(ctx, tx)
		}
		close(entered)
		<-ctx.Done()
		cause <- context.Cause(ctx)
		return nil
	})
	receive(t, entered)
	q.cut.Cut()
	require.ErrorIs(t, receive(t, cause), queuebox.ErrClaimLost)
	require.EqualValues(t, 1, q.await(t, id, completed).GetAttempt())
	require.NoError(t, stop())
	require.Equal(t, 2, runs)
}

func shortTimeouts(t *testing.T, q testQueue) {
	t.Helper()
	rowLock, advisory, second := []string{"wait_timeout"}, "wait_timeout", ""
	switch {
	case q.isPostgres():
		rowLock, advisory, second = []string{"idle_in_transaction_session_timeout"}, "idle_session_timeout", "s"
		if q.count(t, "pg_settings WHERE name = 'transaction_timeout'") > 0 {
			rowLock = append(rowLock, "transaction_timeout")
		}
	case q.count(t, "(SELECT 1) AS one WHERE VERSION() LIKE '%MariaDB%'") > 0:
		rowLock = append(rowLock, "idle_transaction_timeout", "idle_write_transaction_timeout")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.ErrorContains(t, q.with(t, advisory, "2"+second).advisoryLock(ctx, q.client, q.config, nil), advisory+" is 2s")
	for _, setting := range rowLock {
		h := q.with(t, setting, "60"+second)
		q.config.HandlerTimeout = time.Minute
		require.ErrorContains(t, h.rowLock(ctx, q.client, q.config, nil), setting+" is 1m0s")
		q.config.HandlerTimeout = 59 * time.Second
		id := q.add(t, setting, queuebox.NewMessage{})
		stop := start(t, q, h.rowLock, func(context.Context, tx, *queuebox.Message) error { return nil })
		q.await(t, id, completed)
		require.NoError(t, stop())
	}

	q.config.HandlerTimeout = queuebox.NoTimeout
	require.ErrorContains(t, q.with(t, rowLock[0], "60"+second).rowLock(ctx, q.client, q.config, nil), rowLock[0]+" is 1m0s")
	id := q.add(t, "default settings", queuebox.NewMessage{})
	stop := start(t, q, q.rowLock, func(context.Context, tx, *queuebox.Message) error { return nil })
	q.await(t, id, completed)
	require.NoError(t, stop())
}

// replica starts another server on the same database, and returns its address.
func (w *fixture) replica(t *testing.T, maxConnectionAge time.Duration) string {
	t.Helper()
	config := server.DefaultConfig()
	config.Store, config.MaxConnectionAge, config.DrainTimeout = w.store, maxConnectionAge, time.Second
	addr, _ := servertest.Serve(t, config, servertest.AnyPort)
	return addr
}

// renewalStream reports the number of its connection whenever a renewal is answered.
type renewalStream struct {
	grpc.ClientStream

	connection int
	renewed    chan<- int
}

func (s renewalStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if resp, ok := m.(*queueboxv1.HeartbeatResponse); ok && len(resp.GetResults()) > 0 {
		s.renewed <- s.connection
	}
	return err
}

// The first server recycles the connection of a worker that has no free slot. The second keeps it.
func crashOnSecondStream(t *testing.T, q testQueue) {
	t.Helper()
	balancer, renewed := proxy.New(t, q.replica(t, time.Second)), make(chan int, 100)
	c, err := queuebox.Dial(balancer.Addr(), queuebox.WithDialOptions(grpc.WithChainStreamInterceptor(
		func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			s, err := open(ctx, d, cc, method, opts...)
			return renewalStream{s, balancer.Accepted(), renewed}, err
		})))
	require.NoError(t, err)
	defer func() { _ = c.Close() }()
	id := q.add(t, t.Name(), queuebox.NewMessage{})
	q.config.Lease = time.Hour
	entered, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- q.advisoryLock(t.Context(), c, q.config, func(ctx context.Context, _ *queuebox.Message) (string, error) {
			close(entered)
			<-ctx.Done()
			return "", ctx.Err()
		})
	}()
	receive(t, entered)
	balancer.Retarget(q.replica(t, 0))
	for toFirst := balancer.Accepted(); receive(t, renewed) <= toFirst; {
		continue
	}
	balancer.Close() // the server sees a crash

	again, err := q.client.Claim(t.Context(), queuebox.ClaimOptions{Queue: q.config.Queue, Wait: time.Minute})
	require.NoError(t, err)
	require.Len(t, again, 1)
	require.Equal(t, id, again[0].Message().ID)
	require.NoError(t, c.Close())
	require.Error(t, receive(t, ended))
}

// Rules: CF7
func TestForms_AdvisoryLockRefusesAPoolerThatSharesSessions(t *testing.T) {
	onPostgres(t, func(t *testing.T, w *fixture) {
		t.Parallel()
		q := w.create(t, &queueboxv1.Queue{Queue: "q"})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		const unprepared = "&default_query_exec_mode=exec"
		for _, c := range []struct{ mode, roundRobin, options string }{
			{"transaction", "0", ""}, {"transaction", "0", unprepared}, {"transaction", "1", unprepared}, {"statement", "0", unprepared},
		} {
			pooler := dbserver.StartPgBouncer(t, w.url, dbserver.Options{Settings: map[string]string{"pool_mode": c.mode, "server_round_robin": c.roundRobin}})
			if c.roundRobin == "1" {
				openSessions(t, pooler.URL(), 3)
			}
			err := postgresHelper(t, w.name, pooler.URL()+c.options).advisoryLock(ctx, q.client, q.config, nil)
			require.ErrorContains(t, err, "through a pooler in session mode", c)
			require.Zero(t, q.count(t, "pg_locks l JOIN pg_database d ON d.oid = l.database "+
				"WHERE d.datname = current_database() AND l.locktype = 'advisory' AND l.objsubid = 1"), c)
			pooler.Stop()
		}

		pooler := dbserver.StartPgBouncer(t, w.url, dbserver.Options{Settings: map[string]string{"pool_mode": "session"}})
		id := q.add(t, "key", queuebox.NewMessage{})
		start(t, q, postgresHelper(t, w.name, pooler.URL()).advisoryLock, func(context.Context, *queuebox.Message) (string, error) {
			return "INSERT INTO invoice VALUES (1)", nil
		})
		q.await(t, id, completed)
	})
}

// openSessions makes a transaction-mode pooler open n database sessions.
func openSessions(t *testing.T, pooler string, n int) {
	t.Helper()
	db, err := sql.Open("pgx", pooler)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	txs := make([]*sql.Tx, n)
	for i := range txs {
		txs[i], err = db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
	}
	for _, tx := range txs {
		require.NoError(t, tx.Commit())
	}
}

func advisoryTasks(t *testing.T, q testQueue) {
	t.Helper()
	start(t, q, q.advisoryLock, func(_ context.Context, m *queuebox.Message) (string, error) {
		assert.NotEqual(t, "newer", m.Task())
		return "SELECT 1", nil
	})
	require.Equal(t, "unhandled", q.requireOnlyKnownTasks(t).GetReasonCode())
}

func rowLockTasks(t *testing.T, q testQueue) {
	t.Helper()
	start(t, q, q.rowLock, func(_ context.Context, _ tx, m *queuebox.Message) error {
		assert.NotEqual(t, "newer", m.Task())
		return nil
	})
	q.requireOnlyKnownTasks(t)
}

// requireOnlyKnownTasks checks that a running worker returns the task "newer" with an error, and
// completes the other messages. It returns the message of that task.
func (q testQueue) requireOnlyKnownTasks(t *testing.T) (m *queueboxv1.Message) {
	t.Helper()
	add := func(task string) string {
		return q.add(t, task, queuebox.NewMessage{Attributes: map[string]string{"queuebox-task": task}})
	}
	newer := add("newer")
	q.await(t, add(knownTask), completed)
	q.await(t, q.add(t, "plain", queuebox.NewMessage{}), completed)
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		got, err := q.admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: q.config.Queue, MessageId: newer})
		require.NoError(c, err)
		m = got.GetMessage()
		require.Contains(c, m.GetLastError(), `no handler for task "newer"`)
	}, time.Minute, 10*time.Millisecond)
	return m
}
