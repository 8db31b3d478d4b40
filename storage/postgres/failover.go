package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

var (
	errReadOnly      = errors.New("the server is a standby, or default_transaction_read_only is on")
	errNotReplicated = errors.New("the synchronous standby did not confirm the commit in time")
)

// unwritable replaces the connections and returns an error that wraps storage.ErrReadOnly.
// Unless the database is read-only, the cause is a missing synchronous standby.
func (s *Store) unwritable(readOnly bool) error {
	s.reconnect()
	if readOnly {
		return classify("ready", core.ReadOnly(errReadOnly), false)
	}
	s.standbyMissed.Store(true)
	return classify("ready", &storage.CauseError{
		Cause: "commits wait for a synchronous standby that is absent or does not answer; start the standby or change synchronous_standby_names",
		Err:   storage.ErrNotConfirming,
	}, false)
}

// standbyAnswers tests a commit if another one is waiting, or if Ready has found the standby missing:
// a standby that is connected but silent must not appear to recover whenever no commit is waiting.
func (s *Store) standbyAnswers(ctx context.Context, waiting bool) bool {
	if waiting || s.standbyMissed.Load() {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		err := s.write(ctx, "ready", s.sql.AwaitStandby.exec(none{}))
		s.standbyMissed.Store(errors.Is(err, storage.ErrOutcomeUnknown) || errors.Is(err, storage.ErrUnavailable))
	}
	return !s.standbyMissed.Load()
}

// reconnect replaces all connections, because new ones may reach a new primary. A connection in use
// is not closed until it returns to the pool. reconnect acts at most once a second, so that a
// database that stays read-only is not flooded with logins.
func (s *Store) reconnect() {
	if s.reconnected.Start(time.Second) {
		s.pool.Reset()
	}
}

// beforeClose runs when the pool discards a connection. If the connection failed, beforeClose
// replaces all the others, which have probably failed too. Testing them one by one would take
// seconds if the server is unreachable.
func (s *Store) beforeClose(conn *pgx.Conn) {
	if !conn.IsClosed() {
		return
	}
	s.reconnect()

	// Close the socket after one second. Otherwise pgx waits up to 15 s for the server to close the
	// socket, and the connection counts toward the pool's size limit during that time.
	socket := conn.PgConn().Conn()
	time.AfterFunc(time.Second, func() { _ = socket.Close() })
}

// requireWritable makes pgx skip a read-only host and try the next one in the URL.
func requireWritable(ctx context.Context, conn *pgconn.PgConn) error {
	readOnly, err := queryText(ctx, conn, "SHOW transaction_read_only")
	if readOnly == "on" {
		return errReadOnly
	}
	return err
}

// reportsReadOnly reports whether the session was read-only after its last statement. It needs no
// query, because PostgreSQL 14 and later notify the client when either setting below changes.
func reportsReadOnly(conn *pgconn.PgConn) bool {
	return conn.ParameterStatus("default_transaction_read_only") == "on" || conn.ParameterStatus("in_hot_standby") == "on"
}

// notReplicated is the key in a connection's CustomData that noteWarning sets.
const notReplicated = "not replicated"

// noteWarning records that a commit's wait for a synchronous standby was cancelled. PostgreSQL
// reports such a commit as successful and only sends a warning, although a failover could lose the
// transaction. The warning has no SQLSTATE of its own, so noteWarning recognizes it by the name of
// the PostgreSQL function that raised it (in syncrep.c).
func noteWarning(conn *pgconn.PgConn, n *pgconn.Notice) {
	if n.Routine == "SyncRepWaitForLSN" {
		conn.CustomData()[notReplicated] = true
	}
}

// checkReplicated returns errNotReplicated if, since the last call, a commit on conn had its wait
// for a synchronous standby cancelled. See noteWarning.
func checkReplicated(conn *pgconn.PgConn) error {
	if conn.CustomData()[notReplicated] == nil {
		return nil
	}
	delete(conn.CustomData(), notReplicated)
	return errNotReplicated
}
