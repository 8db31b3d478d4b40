package mssql

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"
)

const (
	// maxIdle is how long the pool keeps an idle connection. It is shorter than the idle timeout of
	// the Azure SQL gateway.
	maxIdle = 5 * time.Minute
	// connectTimeout is the default limit for connecting and logging in to one host.
	connectTimeout = 5 * time.Second
	// entraTimeout replaces connectTimeout for Entra ID, whose login also fetches an access token.
	entraTimeout = 15 * time.Second
)

// hosts holds the driver's connectors for the primary and, if there is one, its failover partner.
type hosts struct {
	connectors []*mssqldb.Connector
	timeout    time.Duration // for each host
	// first is the index of the host to try first. When a connection to that host fails, first moves
	// to the next host, so that an unresponsive host does not delay every new connection.
	first atomic.Int32
}

// connector adds a login timeout for each host. The driver limits only the dial and would wait
// forever for a server that accepts the connection but never responds.
type connector struct {
	target
	session string // SQL run at the start of each session; used only by migrations
}

var _ driver.Connector = (*connector)(nil)

// Connect implements driver.Connector.
func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	var failures error
	connectors := c.hosts.connectors
	if c.current != nil {
		connectors = c.current.Get().hosts.connectors
	}

	n := int32(len(connectors))
	i := c.hosts.first.Load()
	for range n {
		conn, err := c.login(ctx, *connectors[i])
		if err == nil {
			return conn, nil
		}
		if errors.Is(ctx.Err(), context.Canceled) {
			return conn, err
		}

		failures = errors.Join(failures, err)
		i = (i + 1) % n
		c.hosts.first.Store(i)

		// Stop if ctx's deadline has passed. Compare the time directly, because a dial can time out
		// just before ctx.Err reports the deadline.
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
			break
		}
	}
	return nil, failures
}

// login connects to one host. It takes a copy of the driver's connector, because each connection
// needs its own dialer.
func (c *connector) login(ctx context.Context, host mssqldb.Connector) (driver.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.hosts.timeout)
	defer cancel()

	d := &dialer{keepAlive: c.config.KeepAlive}
	stop := context.AfterFunc(ctx, d.abort)
	host.Dialer = d
	host.SessionInitSQL = c.session
	conn, err := host.Connect(ctx)
	if !stop() || err != nil {
		d.abort()
		return nil, cmp.Or(ctx.Err(), err)
	}

	driverConn, ok := conn.(*mssqldb.Conn)
	if !ok {
		return nil, errors.Join(fmt.Errorf("unexpected driver connection type %T", conn), conn.Close())
	}
	return &watchedConn{Conn: driverConn, abort: d.abort, alive: d.alive}, nil
}

// Driver implements driver.Connector.
func (c *connector) Driver() driver.Driver { return c.hosts.connectors[0].Driver() }

// dialer tracks the sockets opened for one login so that they can be closed forcibly.
type dialer struct {
	keepAlive time.Duration

	mu      sync.Mutex
	conns   []net.Conn
	aborted bool
}

// DialContext implements mssqldb.Dialer. The driver calls it concurrently for each address of an
// availability group listener.
func (d *dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{KeepAlive: d.keepAlive}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.aborted {
		_ = conn.Close()
		return nil, context.DeadlineExceeded
	}
	d.conns = append(d.conns, conn)
	return conn, nil
}

// alive reports whether at least one socket is open. A healthy connection can have closed sockets,
// because the driver closes the ones it no longer needs, for example after an Azure SQL redirect.
func (d *dialer) alive() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.ContainsFunc(d.conns, alive)
}

func (d *dialer) abort() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.aborted = true
	for _, conn := range d.conns {
		_ = conn.Close()
	}
}

// pool returns a connection pool that runs the given SQL at the start of each session.
func (t target) pool(session string) *sql.DB {
	return sql.OpenDB(&connector{target: t, session: session})
}
