package mssql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"
	"github.com/microsoft/go-mssqldb/msdsn"
)

const (
	// maxIdle is how long the pool keeps an idle connection. It is shorter than the idle timeout of
	// the Azure SQL gateway.
	maxIdle = 5 * time.Minute
	// connectTimeout limits one connection attempt, including the login.
	connectTimeout = 5 * time.Second
)

// connector adds a login timeout. The driver limits only the dial and would wait forever for a
// server that accepts the connection but never responds.
type connector struct {
	config  msdsn.Config
	session string // SQL run at the start of each session; used only by migrations
}

var _ driver.Connector = (*connector)(nil)

// Connect implements driver.Connector.
func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	d := &dialer{keepAlive: c.config.KeepAlive}
	stop := context.AfterFunc(ctx, d.abort)
	inner := mssqldb.NewConnectorConfig(c.config)
	inner.Dialer, inner.SessionInitSQL = d, c.session
	conn, err := inner.Connect(ctx)
	if err == nil && !stop() {
		err = conn.Close()
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	stop()
	if err != nil {
		return nil, err
	}
	driverConn, ok := conn.(*mssqldb.Conn)
	if !ok {
		return nil, errors.Join(fmt.Errorf("unexpected driver connection type %T", conn), conn.Close())
	}
	return &watchedConn{Conn: driverConn, abort: d.abort, alive: d.alive}, nil
}

// Driver implements driver.Connector.
func (c *connector) Driver() driver.Driver { return mssqldb.NewConnectorConfig(c.config).Driver() }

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

// alive reports whether any socket is open. The driver closes those it does not use, such as the
// first one after an Azure SQL redirect.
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
	return sql.OpenDB(&connector{config: t.config, session: session})
}
