package sdk

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// onPostgres and onMySQL choose the engine of a transaction scenario.
func onPostgres(run func(*scenario)) func(*scenario) { return onEngine(e2e.EnginePostgres, run) }

func onMySQL(run func(*scenario)) func(*scenario) { return onEngine(e2e.EngineMySQL, run) }

func onEngine(engine string, run func(*scenario)) func(*scenario) {
	return func(s *scenario) {
		need.Engine(s.t, engine)
		shared, ok := s.shared.engines[engine]
		if !ok {
			need.Missing(s.t, engine, "use scripts/test postgres,mysql")
		}
		s.database = shared.database
		s.use(shared.server)
		run(s)
		s.Empty(find[*pb.GetTransactionSqlRequest](s.proxy.frames()...), "the SDK does not ask the server for SQL")
	}
}

// connectDatabase creates an application table and starts a driver that can write to it. The rows
// function returns the committed values of the table.
func (s *scenario) connectDatabase(options ...obj) (d *driver, rows func() []string) {
	conn := s.database.Open(s.t)
	s.must(conn.ExecContext(s.t.Context(), "CREATE TABLE "+s.queue+" (value text)"))
	u, err := url.Parse(s.database.URL)
	s.must(u, err)
	password, _ := u.User.Password()
	port, err := strconv.Atoi(cmp.Or(u.Port(), map[string]string{e2e.EnginePostgres: "5432", e2e.EngineMySQL: "3306"}[s.database.Name]))
	s.must(port, err)
	d = s.connect(merge(obj{"database": obj{
		"engine": s.database.Name, "host": u.Hostname(), "port": port,
		"user": u.User.Username(), "password": password, "name": strings.TrimPrefix(u.Path, "/"),
	}}, options...))
	return d, func() []string { return e2e.Rows(s.t, conn, "SELECT value FROM "+s.queue) }
}

// transaction returns the fields of a transaction that inserts value. Its gate is already open.
func (s *scenario) transaction(value string, commit bool) obj {
	return obj{"sql": fmt.Sprintf("INSERT INTO %s VALUES ('%s')", s.queue, value), "value": value, "commit": commit, "path": "/"}
}

func transactionEnqueue(s *scenario) {
	const traceID = "0123456789abcdef0123456789abcdef"
	d, rows := s.connectDatabase(obj{"tracing": true})
	d.ok("enqueue_tx", withData(1), s.transaction("rolled back", false))
	traced := obj{"message": everyOption(), "traceparent": "00-" + traceID + "-0123456789abcdef-01"}
	s.Equal(everyOption()["key"], d.ok("enqueue_tx", traced, s.transaction("committed", true)).Reference, "the caller's key is the reference")
	s.Equal([]string{"committed"}, rows(), "E12: a rollback leaves nothing behind")
	s.until("the server to ingest the message", func() bool { return len(s.messages()) > 0 })
	s.Len(s.messages(), 1, "E12: only a committed message is enqueued")
	s.requireEveryOption(s.messages()[0])
	s.Contains(s.message(s.messages()[0].GetMessageId()).GetMetadata()["traceparent"], traceID, "the message continues the trace")
	s.Empty(s.proxy.frames(), "a transactional enqueue makes no call")
}

func transactionWithoutServer(s *scenario) {
	// No server has used this database, and none answers the driver.
	s.database = s.database.NewDatabase(s.t)
	s.proxy.intercept(func(frame) error { return errUnavailable })
	d, rows := s.connectDatabase()
	orders := obj{"queue": s.on("new").queue}
	order := withData([]obj{step("return", obj{"value": "shipped"})})
	discarded := d.ok("enqueue_tx", orders, order, s.transaction("rolled back", false)).Reference
	reference := d.ok("enqueue_tx", orders, order, s.transaction("committed", true)).Reference
	s.Equal([]string{"committed"}, rows(), "E12: a rollback leaves nothing behind")
	s.Regexp(`^tx-[0-9a-f]{30,}$`, reference, "the SDK generates the reference")
	s.NotEqual(discarded, reference, "references are unique")
	s.Empty(s.proxy.frames(), "a transactional enqueue makes no call")

	s.use(startServerFor(s.t, s.database))
	created := s.on("new")
	s.until("the server to create the queue", func() bool { return len(created.messages()) > 0 })
	s.connect().work(2, obj{"queues": []obj{workQueue(created.queue, 2)}})
	result := s.connect().ok("wait", orders, obj{"key": reference, "timeout_ms": time.Hour.Milliseconds()}).Result
	s.Equal("shipped", result, "the reference identifies the message")
	s.Len(created.messages(), 1, "E12: only a committed message is enqueued")
	s.Len(s.deliveries(), 1, "the message is delivered once")
}

func enqueueOutsideTransaction(s *scenario) {
	s.proxy.intercept(func(frame) error { return errUnavailable })
	d, _ := s.connectDatabase()
	reference := d.ok("enqueue_tx", withData(1), s.transaction("unused", false), obj{"autocommit": true}).Reference
	_, err := s.api.WaitMessage(s.t.Context(), &pb.WaitMessageRequest{
		Queue:          s.queue,
		IdempotencyKey: reference,
	})
	s.NoError(err, "K14: an enqueue outside a transaction has committed when it returns")
	s.Empty(s.proxy.frames(), "an enqueue through SQL makes no call")
}

// transactionRoundTrips counts executed statements, because a database driver may spend a round trip
// of its own on preparing one.
func transactionRoundTrips(s *scenario) {
	database := *s.database
	var wire *proxy.Proxy
	wire, database.URL = proxy.ForURL(s.t, database.URL)
	s.database = &database
	d, _ := s.connectDatabase()
	var mu sync.Mutex
	var statements []string
	wire.CutAt(proxy.BeforeRequest, func(statement proxy.Statement) bool {
		mu.Lock()
		defer mu.Unlock()
		statements = append(statements, statement.SQL)
		return false
	})
	transaction := s.transaction("committed", true)
	d.ok("enqueue_tx", withData(1), transaction)
	wire.Disarm()

	first := slices.IndexFunc(statements, func(sql string) bool { return strings.Contains(sql, s.queue) })
	commit := slices.IndexFunc(statements, func(sql string) bool { return strings.HasPrefix(strings.ToUpper(sql), "COMMIT") })
	s.Truef(0 <= first && first < commit, "the transaction passes through the proxy: %q", statements)
	sent := slices.DeleteFunc(statements[first:commit], func(sql string) bool { return sql == transaction["sql"] })
	want := 1
	if database.Name == e2e.EnginePostgres && strings.HasPrefix(s.variants[0].name, "typescript") {
		want = 2 // it first records the call in its transaction
	}
	s.Len(sent, want, "the statements of one enqueue")
}

func transactionDeclares(s *scenario) {
	d, _ := s.connectDatabase()
	s.requireProducerDeclares(d, "enqueue_tx", s.transaction("committed", true))
}

func transactionRefused(s *scenario) {
	d, _ := s.connectDatabase()
	tooLarge := withData(strings.Repeat("x", 1<<20))
	target := obj{"key": d.ok("enqueue_tx", tooLarge, s.transaction("committed", true)).Reference}
	got := d.state(target)
	s.Contains(got.LastError, "payload", "the state has the server's reason")
	want := result{State: "DEAD", Finished: true, Refused: true, ReasonCode: "refused", LastError: got.LastError}
	s.Equal(want, got, "a refused row is reported")
	e := d.fails("a refused row has no result", "wait", target, obj{"timeout_ms": time.Hour.Milliseconds()})
	s.Contains(e.Message, got.LastError, "the error has the server's reason")
}

func transactionComplete(s *scenario) {
	d, rows := s.connectDatabase()
	gate, open := s.gate()
	rollback := step("complete_tx", s.transaction("rolled back", false))
	committed := s.enqueue(step("complete_tx", s.transaction("committed", true)))
	throws, returns := s.enqueue(rollback, gate, throw), s.enqueue(rollback)
	d.work(3, withLease(leases(3)))
	s.Nil(d.await("tx_closed", throws, returns, committed).Error)
	s.Equal([]string{"committed"}, rows(), "E12: a rollback leaves nothing behind")
	s.completes("E12: a commit completes the message", committed)
	s.until("the result", func() bool { return string(s.message(committed).GetResult()) == `"committed"` })

	s.renews("renewals continue after a rollback", throws)
	open()
	s.Contains(s.retried("an error after a rollback retries", throws), "handler failed")
	s.Contains(s.retried("returning after a rollback retries", returns), "rolled back")
	s.Empty(s.message(returns).GetResult(), "a result that was rolled back is not stored")
}

func transactionLostClaim(s *scenario) {
	d, rows := s.connectDatabase()
	// Hide the revocation, so that only the SQL statement can detect it.
	s.proxy.intercept(func(f frame) error {
		if has[*pb.Revocation](f) || has[*pb.ItemError](f) && has[*pb.RenewResult](f) {
			return errDrop
		}
		return nil
	})
	gate, open := s.gate()
	id := s.enqueue(gate, step("complete_tx", s.transaction("lost", true), firstAttempt, obj{"ignore_error": true}))
	d.work(1).await("started", id)
	s.revoke(id)
	open()
	e := d.await("tx_closed", id).Error
	s.Empty(rows(), "E12: a lost claim commits nothing")
	s.NotNil(e, "the handler learns that the claim is lost")
	s.Equal("CLAIM_LOST", e.Reason, e.Message)
	d.requireAbandoned(id)
}

func transactionLeftOpen(s *scenario) {
	d, rows := s.connectDatabase()
	gate, commit := s.gate()
	neighborGate, open := s.gate()
	neighbor := s.enqueue(neighborGate)
	id := s.enqueue(step("complete_tx", s.transaction("committed", true), obj{"path": gate["path"]}))
	// The lease must also cover loading the database driver and connecting.
	d.work(3, withLease(leases(2))).await("tx_open", id)
	time.Sleep(leases(3))
	open()
	s.completes("an open transaction does not delay other messages", neighbor, s.enqueue())
	s.Empty(rows())
	commit()
	s.Nil(d.await("tx_closed", id).Error)
	s.completes("E12: the row lock protects the claim after its lease expires", id)
	s.Equal([]string{"committed"}, rows())
}
