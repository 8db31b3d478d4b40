package postgres

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// poolerMode is the value of the URL's optional pooler parameter.
type poolerMode string

const (
	// detectPooler assumes that other clients share a connection's database session, unless
	// isDirect proves otherwise.
	detectPooler poolerMode = ""
	// transactionPooler assumes that other clients share every connection's database session.
	transactionPooler poolerMode = "transaction"
	// sessionPooler assumes that every connection has its own session, even behind a pooler.
	sessionPooler poolerMode = "session"
)

const (
	// cancelTimeout limits a cancel request and the wait for the cancelled statement's result.
	cancelTimeout = 2 * time.Second
	// poolerWait is how long getConn waits for a new connection through a pooler before it tries to
	// reuse an open one.
	poolerWait = 100 * time.Millisecond
)

var (
	errPoolerDetected = errors.New("a pooler was detected on a connection that uses prepared statements")
	errPoolerFull     = errors.New("the login succeeded, but the connection pooler did not assign a database session in time")
	errNoCancel       = errors.New("cancel requests are not sent to a pooler")
)

// openPool creates the connection pool without connecting.
func (s *Store) openPool(ctx context.Context, t target, current *core.Reloader[target], maxConns int) (err error) {
	t.config.MaxConns = defaultMaxConns
	if maxConns > 0 {
		t.config.MaxConns = int32(maxConns)
	}
	t.config.PingTimeout = time.Second

	t.config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		*c = *current.Get().connConfig()
		s.configure(c, t.pooler)
		return nil
	}
	t.config.AfterConnect = registerTypes
	t.config.BeforeClose = s.beforeClose

	s.conns = core.NewAcquirer(core.Pool[*pgxpool.Conn]{Get: s.getConn, Size: s.poolSize, Refused: connectionLimit}, s.log)
	s.pool, err = pgxpool.NewWithConfig(ctx, t.config)
	return err
}

// configure sets up one connection of the pool. The connection gets prepared statements and session
// settings only if no other client can use its session.
func (s *Store) configure(c *pgx.ConnConfig, mode poolerMode) {
	// pgx needs the query mode before it connects, when it is not yet known whether the session is
	// shared. Choose prepared statements unless the store already knows that sessions are shared. If
	// that choice turns out to be wrong, AfterConnect closes the connection.
	stateful := !s.pooled.Load()
	c.OnNotice = noteWarning
	c.BuildContextWatcherHandler = finishOnContext
	if stateful {
		c.DefaultQueryExecMode = pgx.QueryExecModeCacheStatement
		c.BuildContextWatcherHandler = cancelOnContext
	}

	dial := &dialer{dial: c.DialFunc}
	c.DialFunc = dial.dialContext
	c.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		dial.loggedIn.Store(true)
		if err := refuseUnverifiedEngine(ctx, conn); err != nil {
			return err
		}

		ctx, cancel := context.WithTimeout(ctx, c.ConnectTimeout)
		defer cancel()
		direct, err := isDirect(ctx, conn)
		switch {
		case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
			s.conns.Warn(ctx)
			return errPoolerFull
		case err != nil:
			return err
		}

		dial.direct.Store(direct)
		if !direct {
			s.proxied.Store(true)
		}

		switch {
		case !stateful:
			return nil
		case mode.shared(direct):
			s.pooled.Store(true)
			_ = conn.Close(ctx)
			return errPoolerDetected
		}
		return conn.Exec(ctx, preferLZ4+";"+sessionSettings).Close()
	}
}

// shared reports whether other clients may use a connection's database session. The parameter
// direct is the result of isDirect for that connection.
func (m poolerMode) shared(direct bool) bool {
	return m == transactionPooler || (m == detectPooler && !direct)
}

// dialer opens the sockets of one connection and prevents cancel requests from reaching a pooler.
// A cancel request uses a new socket, so dialer treats every dial after the login as a cancel
// request. Such a dial fails with errNoCancel unless the connection leads directly to PostgreSQL.
// This also applies to the cancel request that pgx sends on its own when a connection times out.
type dialer struct {
	dial             pgconn.DialFunc
	loggedIn, direct atomic.Bool
}

func (d *dialer) dialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if !d.loggedIn.Load() {
		return d.dial(ctx, network, address)
	}
	if !d.direct.Load() {
		// A cancel request can crash PgBouncer 1.18 ("bad client state").
		return nil, errNoCancel
	}

	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	socket, err := d.dial(ctx, network, address)
	if err == nil {
		time.AfterFunc(cancelTimeout, func() { _ = socket.Close() })
	}
	return socket, err
}

// finishOnContext returns the handler that pgx calls when a statement's context ends. The handler
// gives the statement one more second to finish, after which the connection is closed.
func finishOnContext(c *pgconn.PgConn) ctxwatch.Handler {
	return &pgconn.DeadlineContextWatcherHandler{Conn: c.Conn(), DeadlineDelay: time.Second}
}

// cancelOnContext returns a pgx handler that sends a cancel request when a statement's context
// ends, and then waits for the statement's result. Closing the connection instead would leave a
// write's outcome unknown.
func cancelOnContext(c *pgconn.PgConn) ctxwatch.Handler {
	return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: cancelTimeout}
}

// getConn returns an idle connection or opens a new one.
func (s *Store) getConn(ctx context.Context) (*pgxpool.Conn, error) {
	if !s.proxied.Load() {
		if conn, err := s.pool.Acquire(ctx); !errors.Is(err, errPoolerDetected) {
			return conn, err
		}
	}

	// If a pooler has no free database session, it makes a new connection wait instead of refusing
	// it. Meanwhile, one of the store's open connections may become idle, so restart Acquire every
	// poolerWait. pgxpool continues the abandoned connection attempt in the background.
	for {
		attempt, cancel := context.WithCancel(ctx)
		timer := time.AfterFunc(poolerWait, func() {
			if idle, busy := s.poolSize(); idle+busy > 0 {
				cancel()
			}
		})
		conn, err := s.pool.Acquire(attempt)
		timer.Stop()
		again := (err != nil && attempt.Err() != nil) || errors.Is(err, errPoolerDetected)
		cancel()
		if !again || ctx.Err() != nil {
			return conn, err
		}
	}
}

func (s *Store) poolSize() (idle, busy int) {
	stat := s.pool.Stat()
	return int(stat.IdleConns()), int(stat.AcquiredConns())
}

// isDirect reports whether the connection leads straight to PostgreSQL. It compares the process id
// received at login with the result of pg_backend_pid. Through a pooler the two differ, because the
// pooler sends an id of its own at login in order to route cancel requests.
func isDirect(ctx context.Context, conn *pgconn.PgConn) (bool, error) {
	pid, err := queryText(ctx, conn, "SELECT pg_backend_pid()")
	return pid == strconv.FormatUint(uint64(conn.PID()), 10), err
}

// queryText returns the single value that sql selects. It creates no prepared statement.
func queryText(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", err
	}
	if len(results) == 0 || len(results[0].Rows) == 0 {
		return "", nil
	}
	return string(results[0].Rows[0][0]), nil
}
