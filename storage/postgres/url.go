package postgres

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/pgxpool"
)

// connectTimeout is the default for the URL's connect_timeout.
const connectTimeout = 5 * time.Second

// target is a parsed URL.
type target struct {
	config *pgxpool.Config
	// pooled is set behind a transaction-mode pooler, which rules out prepared statements, session
	// settings and LISTEN.
	pooled bool
}

// errURL omits the URL and the parser's error, which could contain a password.
var errURL = errors.New("postgres: invalid URL: want postgres://user:password@host:port/database; " +
	"special characters in the user name and password must be percent-encoded (%25 is %, %40 is @, %2F is /)")

// CheckURL validates a URL without connecting. The error never contains credentials.
func CheckURL(raw string) error {
	_, err := parseURL(raw)
	return err
}

// parseURL extracts the pooler parameter and passes the rest of the URL to pgx.
func parseURL(raw string) (target, error) {
	u, err := url.Parse(raw)
	if err != nil || (u.Scheme != "postgres" && u.Scheme != "postgresql") {
		return target{}, errURL
	}
	var t target
	q := u.Query()
	if q.Has("pooler") {
		switch mode := q.Get("pooler"); mode {
		case "transaction":
			t.pooled = true
		case "session", "none":
		default:
			return target{}, fmt.Errorf("postgres: pooler=%q in the URL: want transaction, session or none", mode)
		}
		// Edit the raw query, because re-encoding could change the other parameters.
		var kept []string
		for part := range strings.SplitSeq(u.RawQuery, "&") {
			if !strings.HasPrefix(part, "pooler=") {
				kept = append(kept, part)
			}
		}
		u.RawQuery = strings.Join(kept, "&")
	}
	c, err := pgxpool.ParseConfig(u.String())
	if err != nil {
		return target{}, errURL
	}
	if c.ConnConfig.ConnectTimeout == 0 {
		c.ConnConfig.ConnectTimeout = connectTimeout
	}
	if _, ok := c.ConnConfig.RuntimeParams["application_name"]; !ok {
		c.ConnConfig.RuntimeParams["application_name"] = "queuebox"
	}
	if t.pooled {
		c.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
		c.ConnConfig.StatementCacheCapacity = 0
		c.ConnConfig.DescriptionCacheCapacity = 0
	} else {
		c.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeCacheStatement
		c.ConnConfig.StatementCacheCapacity = 256
	}
	t.config = c
	return t, nil
}

// connConfig returns the configuration for a connection outside the pool.
func (t target) connConfig() *pgx.ConnConfig { return t.config.ConnConfig.Copy() }

// finishOnContext lets a statement run for one second after its context ends, then closes the
// connection. It replaces cancelOnContext behind a pooler, because cancel requests can crash
// PgBouncer 1.18 ("bad client state").
func finishOnContext(c *pgconn.PgConn) ctxwatch.Handler {
	return &pgconn.DeadlineContextWatcherHandler{Conn: c.Conn(), DeadlineDelay: time.Second}
}

// cancelOnContext sends a cancel request when the context ends and waits up to two seconds for the
// statement's result. Closing the connection instead would leave a write's outcome unknown.
func cancelOnContext(c *pgconn.PgConn) ctxwatch.Handler {
	return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: 2 * time.Second}
}
