package sdk

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// connectPostgres moves the scenario to PostgreSQL, creates an application table and starts a
// driver. The rows function returns the committed values of the table.
func (s *scenario) connectPostgres() (d *driver, rows func() []string) {
	if s.shared.postgres == nil {
		need.Missing(s.t, "postgres", "set "+testdb.EnvPostgres+" or use scripts/with-postgres")
	}
	s.use(s.shared.postgres)
	conn, err := pgx.Connect(s.t.Context(), s.shared.postgresURL)
	s.must(conn, err)
	s.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	s.must(conn.Exec(s.t.Context(), "CREATE TABLE "+s.queue+" (value text)"))
	c := conn.Config()
	d = s.connect(obj{"database": obj{"host": c.Host, "port": c.Port, "user": c.User, "password": c.Password, "name": c.Database}})
	return d, func() (values []string) {
		s.must(nil, conn.QueryRow(s.t.Context(), "SELECT array_agg(value) FROM "+s.queue).Scan(&values))
		return values
	}
}

// transaction returns the fields of a transaction that inserts value. Its gate is already open.
func (s *scenario) transaction(value string, commit bool) obj {
	return obj{"sql": fmt.Sprintf("INSERT INTO %s VALUES ('%s')", s.queue, value), "value": value, "commit": commit, "path": "/"}
}

func transactionEnqueue(s *scenario) {
	d, rows := s.connectPostgres()
	d.ok("enqueue_tx", withData(1), s.transaction("rolled back", false))
	d.ok("enqueue_tx", obj{"message": everyOption()}, s.transaction("committed", true))
	s.Equal([]string{"committed"}, rows(), "E12: a rollback leaves nothing behind")
	s.until("the server to ingest the message", func() bool { return len(s.messages()) > 0 })
	s.Len(s.messages(), 1, "E12: only a committed message is enqueued")
	s.requireEveryOption(s.messages()[0])
	s.Empty(find[*pb.EnqueueRequest](s.proxy.frames()...), "the message is enqueued by SQL")
}

func transactionComplete(s *scenario) {
	d, rows := s.connectPostgres()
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
	s.Contains(s.retried("K11: returning after a rollback retries", returns), "rolled back")
	s.Empty(s.message(returns).GetResult(), "a result that was rolled back is not stored")
}

func transactionLostClaim(s *scenario) {
	d, rows := s.connectPostgres()
	// Hide the revocation, so that only the SQL statement can detect it.
	s.proxy.intercept(func(f frame) error {
		if has[*pb.Revocation](f) || has[*pb.ItemError](f) && has[*pb.RenewResult](f) {
			return errDrop
		}
		return nil
	})
	gate, open := s.gate()
	id := s.enqueue(gate, step("complete_tx", s.transaction("lost", true), firstAttempt))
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
	d, rows := s.connectPostgres()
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
