package e2e

import (
	"database/sql"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

var overloaded = Want{Code: codes.ResourceExhausted, Reason: "OVERLOADED"}

// A Claim request may wait on a queue that does not exist yet. It must receive the message when an
// enqueue on another replica creates the queue.
//
// Rules: W1
func TestNotify_QueueCreatedByAnotherReplica(t *testing.T) {
	db := Postgres(t)
	s := db.Start(t, "--poll-interval=1s")
	a, b := s.Client(t), db.Start(t, "--poll-interval=1s").Client(t)
	for i := range 10 {
		ch := startClaim(t, a, &queueboxv1.ClaimRequest{Queue: fmt.Sprint(i), WaitMs: 20_000, LeaseMs: 60_000})
		time.Sleep(50 * time.Millisecond)
		enqueue(t, b, fmt.Sprint(i), "x")
		got := <-ch
		require.Len(t, got.GetMessages(), 1)
	}
	require.LessOrEqual(t, fallbackPolls(t, s), 4, "missed wake-ups")
}

// A new replica sends and receives notifications from the start, even if it replaces one that was
// killed.
//
// Rules: W1
func TestNotify_ServersStartedOneAfterTheOther(t *testing.T) {
	db := Postgres(t)
	a := db.Start(t, "--poll-interval=1s")
	first := a.Client(t)

	for range 2 {
		b := db.Start(t, "--poll-interval=1s")
		second := b.Client(t)
		polls := fallbackPolls(t, a, b)
		raceEnqueueAndClaim(t, first, second, "q", 60)
		raceEnqueueAndClaim(t, second, first, "q", 60)
		require.LessOrEqual(t, fallbackPolls(t, a, b)-polls, 4, "missed wake-ups")
		b.Kill()
		raceEnqueueAndClaim(t, first, first, "q", 10)
	}
}

// listenerName is the application name that a test puts in --listen-url. Pooled sessions send pings
// too, so the latest query alone does not identify a LISTEN session.
const listenerName = "listener"

// listenerPIDs returns the PostgreSQL process ids of the sessions named listenerName whose latest
// query is LISTEN or a keepalive ping.
func listenerPIDs(t *testing.T, conn *sql.DB) []string {
	t.Helper()
	return Rows(t, conn, `SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND application_name = $1
		AND (query ILIKE 'listen%' OR query LIKE '-- ping%')`, listenerName)
}

// If the LISTEN connection is killed, refused or half-open, the server falls back to polling and
// later reconnects.
func TestNotify_ListenConnectionDies(t *testing.T) {
	db := Postgres(t)
	conn := db.Open(t)
	target, err := url.Parse(db.URL)
	require.NoError(t, err)
	query := target.Query()
	query.Set("application_name", listenerName)
	target.RawQuery = query.Encode()
	p := proxy.New(t, target.Host)
	through, err := p.URL(target.String())
	require.NoError(t, err)
	a := db.Start(t, "--listen-url="+through, "--poll-interval=1s")
	worker, producer := a.Client(t), db.Start(t, "--listen-url="+target.String(), "--poll-interval=1s").Client(t)
	up := func(t *testing.T) {
		t.Helper()
		eventually(t, "the server listens", func() bool {
			return len(listenerPIDs(t, conn)) >= 2 && listenUp(t, a) == 1
		})
	}
	// served checks that three messages reach the worker, calling breakIt (if not nil) before each.
	// TestDeadlines checks how soon messages arrive.
	served := func(t *testing.T, breakIt func()) {
		t.Helper()
		for range 3 {
			if breakIt != nil {
				breakIt()
			}
			raceEnqueueAndClaim(t, producer, worker, "q", 1)
		}
	}

	up(t)
	t.Run("killed", func(t *testing.T) {
		served(t, func() {
			for _, pid := range listenerPIDs(t, conn) {
				Rows(t, conn, `SELECT pg_terminate_backend($1::int)`, pid)
			}
		})
		up(t)
	})
	t.Run("refused", func(t *testing.T) {
		p.Refuse(true)
		p.Cut()
		eventually(t, "the metric reports the disconnect", func() bool { return listenUp(t, a) == 0 })
		served(t, nil)
		p.Refuse(false)
		up(t)
	})
	t.Run("half-open", func(t *testing.T) {
		p.BlackHole(true)
		served(t, nil)
		eventually(t, "the metric reports the disconnect", func() bool { return listenUp(t, a) == 0 })
		p.BlackHole(false)
		up(t)
	})
	polls := fallbackPolls(t, a)
	raceEnqueueAndClaim(t, producer, worker, "q", 30)
	require.LessOrEqual(t, fallbackPolls(t, a)-polls, 4, "missed wake-ups")
}

// listenUp returns the value of the queuebox_listen_connected gauge.
func listenUp(t *testing.T, s *Server) float64 {
	t.Helper()
	v, ok := s.Metric(t, "queuebox_listen_connected")
	require.True(t, ok, "no such metric")
	return v
}

// TestNotify_TransactionModePooler runs the server through PgBouncer.
//
// Rules: W6
func TestNotify_TransactionModePooler(t *testing.T) {
	db := Postgres(t)
	pooled := dbserver.StartPgBouncer(t, db.URL, dbserver.Options{Settings: map[string]string{"default_pool_size": "5"}}).URL()
	for name, args := range map[string][]string{
		"alone":                    nil,
		"with a direct listen URL": {"--listen-url=" + db.URL},
	} {
		t.Run(name, func(t *testing.T) {
			s := Start(t, Options{Storage: pooled, Args: args})
			a := s.Client(t)
			b := Start(t, Options{Storage: pooled, Args: args}).Client(t)
			raceEnqueueAndClaim(t, b, a, name, 10)
			if args != nil {
				require.LessOrEqual(t, fallbackPolls(t, s), 4, "missed wake-ups")
			}
			enqueueMany(t, a, name, 60)
			for n := 0; n < 60; {
				got := claim(t, b, name, 20, time.Minute)
				require.NotEmpty(t, got)
				n += len(got)
				for _, m := range got {
					_, err := complete(t, a, name, m)
					require.NoError(t, err)
				}
			}
		})
	}
}
