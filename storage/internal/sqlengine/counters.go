package sqlengine

import (
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// counterInterval is how often Store.Ready checks that the auto-increment counters are ahead of the
// stored ids.
const counterInterval = 10 * time.Second

// counterCheck tracks when the store must next check that the auto-increment counters are ahead of
// the stored ids.
type counterCheck struct {
	// due requests a check before the next write.
	due atomic.Bool
	// logins is the value of Options.Logins at the last successful check.
	logins   atomic.Int64
	periodic core.Cooldown
}

// checkCounters advances any auto-increment counter that is behind the stored ids. It checks
// once per counterInterval. It checks sooner if the database may have been replaced, that is, after
// a failed schema check or a change in Options.Logins.
func (s *Store) checkCounters(ctx context.Context) error {
	if s.counters.periodic.Start(counterInterval) {
		s.counters.due.Store(true)
	}
	conn, err := s.acquireWriter(ctx)
	if err != nil {
		return s.classify("ready", err, false)
	}
	return conn.Close()
}

// acquireWriter returns a connection for writing. If a check of the id counters is due, it first
// advances any counter that is behind the stored ids.
func (s *Store) acquireWriter(ctx context.Context) (*sql.Conn, error) {
	conn, err := s.acquire(ctx)
	var logins int64
	if s.options.Logins != nil {
		logins = s.options.Logins.Load()
	}
	if err != nil {
		return conn, err
	}

	checked := logins == s.counters.logins.Load() && !s.counters.due.Load()
	if checked {
		return conn, nil
	}

	if err := s.repairCounters(ctx, conn); err != nil {
		Discard(conn) // a repair may have left its transaction open
		_ = conn.Close()
		return nil, err
	}

	s.counters.logins.Store(logins)
	s.counters.due.Store(false)
	return conn, nil
}

func (s *Store) repairCounters(ctx context.Context, conn *sql.Conn) error {
	query := func(ctx context.Context, text string) ([][]string, error) {
		text, bind, err := s.engine.Compile(text)
		if err != nil {
			return nil, err
		}
		rows, err := sqlrows.Text(ctx, conn, text, bind(nil)...)
		return rows, s.classify("check counters", err, false)
	}

	return s.options.Schema.RepairCounters(ctx, query, s.log, func(text string) error {
		text, bind, err := s.engine.Compile(text)
		if err == nil {
			_, err = conn.ExecContext(ctx, text, bind(nil)...)
		}
		return s.classify("repair counter", err, false)
	})
}
