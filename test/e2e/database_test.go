package e2e

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

var storageUnavailable = Want{Code: codes.Unavailable, Reason: "STORAGE_UNAVAILABLE"}

// proxied starts a proxy for db and returns a Database that connects through it.
func proxied(t *testing.T, db *Database) (*proxy.Proxy, *Database) {
	t.Helper()
	p, through := proxy.ForURL(t, db.URL)
	return p, &Database{Engine: db.Engine, URL: through}
}

// health returns the server's overall gRPC health status.
func health(t *testing.T, c *Client) healthpb.HealthCheckResponse_ServingStatus {
	t.Helper()
	out, err := c.Health.Check(callContext(t), &healthpb.HealthCheckRequest{})
	require.NoError(t, err)
	return out.GetStatus()
}

// During a database outage, calls return UNAVAILABLE. Afterward, the server recovers with messages
// and leases intact.
//
// Rules: D3
func TestDatabase_Outage(t *testing.T) {
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Proxied }), databaseOutage)
}

func databaseOutage(t *testing.T, db *Database) {
	t.Helper()
	for name, setOutage := range map[string]func(p *proxy.Proxy, on bool){
		"refused": func(p *proxy.Proxy, on bool) {
			p.Refuse(on)
			if on {
				p.Cut()
			}
		},
		"half-open": func(p *proxy.Proxy, on bool) {
			p.BlackHole(on)
			if !on {
				p.Cut()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, through := proxied(t, db)
			s := through.Start(t)
			c := s.Client(t)
			queue := name
			ids := enqueueMany(t, c, queue, 5)
			held := claimOne(t, c, queue, 10*time.Minute)
			waiter := make(chan error, 1)
			go func() {
				_, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: queue + " idle", WaitMs: 20_000})
				waiter <- err
			}()

			setOutage(p, true)
			calls := map[string]func(ctx context.Context) error{
				"Enqueue": func(ctx context.Context) error {
					_, err := c.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: queue, IdempotencyKey: "key"})
					return err
				},
				"Claim": func(ctx context.Context) error {
					_, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: queue, WorkerId: "w", ClaimId: newClaimID()})
					return err
				},
				"Renew": func(ctx context.Context) error {
					_, err := c.Renew(ctx, &queueboxv1.RenewRequest{Queue: queue, MessageId: held.GetMessage().GetMessageId(), ClaimToken: held.GetClaimToken()})
					return err
				},
				"Complete": func(ctx context.Context) error { _, err := c.Complete(ctx, completion(queue, held)); return err },
				"GetMessage": func(ctx context.Context) error {
					_, err := c.Admin.GetMessage(ctx, &queueboxv1.GetMessageRequest{Queue: queue, MessageId: ids[0]})
					return err
				},
				"CreateQueue": func(ctx context.Context) error {
					_, err := c.Admin.CreateQueue(ctx, &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "new " + queue}})
					return err
				},
				"ListQueues": func(ctx context.Context) error {
					_, err := c.Admin.ListQueues(ctx, &queueboxv1.ListQueuesRequest{})
					return err
				},
				"ListMessages": func(ctx context.Context) error {
					_, err := c.Admin.ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: queue})
					return err
				},
			}
			var wg sync.WaitGroup
			for call, do := range calls {
				wg.Go(func() {
					start := time.Now()
					if problem := CheckStatus(do(callContext(t)), storageUnavailable); problem != nil {
						t.Errorf("%s after %v: %v", call, time.Since(start), problem)
					}
				})
			}
			wg.Wait()
			eventually(t, "not ready", func() bool { code, _ := s.Get(t, "/readyz"); return code == http.StatusServiceUnavailable })
			eventually(t, "not serving", func() bool { return health(t, c) == healthpb.HealthCheckResponse_NOT_SERVING })
			code, _ := s.Get(t, "/livez")
			require.Equal(t, http.StatusOK, code, "liveness must not depend on the database")

			setOutage(p, false)
			require.NoError(t, s.WaitServing(hangTimeout))
			eventually(t, "serving", func() bool { return health(t, c) == healthpb.HealthCheckResponse_SERVING })
			_, err := complete(t, c, queue, held)
			require.NoError(t, err, "leases must survive the outage")
			out, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: queue, IdempotencyKey: "key"})
			require.NoError(t, err)
			require.NotEmpty(t, out.GetMessageId())
			// Expect the five original messages, in any state, plus the one with an idempotency
			// key.
			list, err := c.Admin.ListMessages(callContext(t), &queueboxv1.ListMessagesRequest{Queue: queue, PageSize: 100})
			require.NoError(t, err)
			require.Len(t, list.GetMessages(), 6, "no message may be lost or duplicated")
			err = <-waiter
			if err != nil {
				RequireStatus(t, err, storageUnavailable)
			}
		})
	}
}

// TestDatabase_SessionsKilledUnderLoad repeatedly terminates the server's database sessions, as a database
// restart would, while producers enqueue.
//
// Rules: D3
func TestDatabase_SessionsKilledUnderLoad(t *testing.T) {
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Name != EngineSQLite }), sessionsKilled)
}

func sessionsKilled(t *testing.T, db *Database) {
	t.Helper()
	s := db.Start(t)
	stored := inspect(t, db)
	done := make(chan struct{})
	var wg sync.WaitGroup
	keys := make([][]string, 4)
	for p := range keys {
		c := s.Client(t)
		wg.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-done:
					return
				default:
				}
				key := fmt.Sprintf("%d-%d", p, i)
				for {
					_, err := c.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "q", IdempotencyKey: key})
					if err == nil {
						break
					}
					if problem := CheckStatus(err, storageUnavailable); problem != nil {
						t.Errorf("enqueue: %v", problem)
						return
					}
				}
				keys[p] = append(keys[p], key)
			}
		})
	}
	for range 12 {
		time.Sleep(100 * time.Millisecond)
		stored.killSessions()
	}
	close(done)
	wg.Wait()
	want := 0
	for _, k := range keys {
		want += len(k)
	}
	require.NotZero(t, want)
	require.NoError(t, s.WaitServing(hangTimeout))
	require.Equal(t, want, stored.live(), "no message may be lost or duplicated")
	require.NotContains(t, s.Log(), "level=ERROR", "a database outage must not be logged as a server error")
}

// An unknown schema version makes a running server unready and prevents a new one from starting.
func TestDatabase_SchemaVersion(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		s := db.Start(t)
		c := s.Client(t)
		restore := inspect(t, db).setSchemaVersion(999)
		eventually(t, "not ready", func() bool { code, _ := s.Get(t, "/readyz"); return code == http.StatusServiceUnavailable })
		eventually(t, "not serving", func() bool { return health(t, c) == healthpb.HealthCheckResponse_NOT_SERVING })

		text, code := Run(t, nil, "serve", "--storage="+db.URL, "--listen="+FreeAddr(t), "--http-listen=off", "--metrics-listen=off")
		require.NotZero(t, code)
		require.Contains(t, text, "schema")
		require.Contains(t, text, "999")

		restore()
		require.NoError(t, s.WaitServing(hangTimeout))
		enqueue(t, c, "q", "x")
	})
}

// Engines other than SQLite require the migrate command or --auto-migrate.
func TestDatabase_UnmigratedDatabase(t *testing.T) {
	t.Parallel()
	for _, e := range enginesWhere(func(e *Engine) bool { return !e.AutoMigrates }) {
		t.Run(e.Name, func(t *testing.T) {
			t.Parallel()
			unmigrated(t, e.NewUnmigrated(t))
		})
	}
}

func unmigrated(t *testing.T, db *Database) {
	t.Helper()
	u, err := url.Parse(db.URL)
	require.NoError(t, err)
	user, password := u.User.Username(), "hunter2"
	switch db.Name {
	case EnginePostgres, EngineMySQL:
		user = newRole(t, db, password)
	case EngineMongoDB:
		user = inspectMongoDB(t, db).newUser(password)
	case EngineMSSQL:
		password, _ = u.User.Password()
	}
	u.User = url.UserPassword(user, password)
	serve := []string{"serve", "--storage=" + u.String(), "--listen=" + FreeAddr(t), "--http-listen=off", "--metrics-listen=off"}
	text, code := Run(t, nil, serve...)
	require.NotZero(t, code)
	require.Contains(t, text, "migrate")
	require.NotContains(t, text, password)

	s := Start(t, Options{Storage: db.URL, Args: []string{"--auto-migrate"}})
	enqueue(t, s.Client(t), "q", "x")
	text, code = Run(t, nil, "migrate", "--storage="+db.URL)
	require.Zero(t, code, text)
	enqueue(t, s.Client(t), "q", "x")
}

// newRole creates a PostgreSQL or MySQL user with all privileges.
func newRole(t *testing.T, db *Database, password string) string {
	t.Helper()
	conn := db.Open(t)
	role := "role_" + newClaimID()[:8]
	statements := []string{"CREATE USER " + role + " SUPERUSER PASSWORD '" + password + "'"}
	if db.Name == EngineMySQL {
		statements = []string{"CREATE USER " + role + " IDENTIFIED BY '" + password + "'", "GRANT ALL ON *.* TO " + role}
	}
	for _, q := range statements {
		_, err := conn.ExecContext(t.Context(), q)
		require.NoError(t, err)
	}
	t.Cleanup(func() { _, _ = conn.ExecContext(context.WithoutCancel(t.Context()), "DROP USER "+role) })
	return role
}

// If the connection breaks during COMMIT, the server returns UNAVAILABLE. The client's retry
// reveals whether the transaction committed.
//
// Rules: D8
func TestDatabase_CommitOutcomeUnknown(t *testing.T) {
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Proxied }), commitCut)
}

func commitCut(t *testing.T, db *Database) {
	t.Helper()
	p, through := proxied(t, db)
	s := through.Start(t)
	c := s.Client(t)
	enqueue(t, c, "q", "warm-up")
	_, err := complete(t, c, "q", claimOne(t, c, "q", time.Minute))
	require.NoError(t, err)

	for name, at := range map[string]proxy.Moment{"before the response": proxy.BeforeResponse, "before the request": proxy.BeforeRequest} {
		// cut runs call and breaks the server's database connection when its transaction commits.
		// The text argument is a SQL fragment that distinguishes that transaction from background
		// maintenance.
		cut := func(t *testing.T, text string, call func() error) error {
			t.Helper()
			cutter := p.CutAt(at, func(s proxy.Statement) bool { return s.Commits() && s.Contains(text) })
			defer p.Disarm()
			err := call()
			select {
			case <-cutter.Done():
			case <-time.After(hangTimeout):
				t.Fatalf("the proxy matched no commit: %v", err)
			}
			return err
		}
		// If the proxy dropped only the database's response, the first RPC committed. If it dropped
		// the statement, the server may have retried the transaction internally.
		committed := at == proxy.BeforeResponse
		check := func(t *testing.T, first error, repeated bool) {
			t.Helper()
			if committed {
				RequireStatus(t, first, storageUnavailable)
				require.True(t, repeated, "the retry must detect the first call")
				return
			}
			if first != nil {
				RequireStatus(t, first, storageUnavailable)
				require.False(t, repeated, "the first call never reached the database")
			}
		}
		t.Run("Enqueue "+name, func(t *testing.T) {
			req := &queueboxv1.EnqueueRequest{Queue: "q", IdempotencyKey: "enqueue " + name}
			first := cut(t, "INSERT INTO "+db.Table("message"), func() error { _, err := c.Enqueue(callContext(t), req); return err })
			out, err := c.Enqueue(callContext(t), req)
			require.NoError(t, err)
			check(t, first, out.GetDuplicate())
			_, err = complete(t, c, "q", claimOne(t, c, "q", time.Minute))
			require.NoError(t, err)
			require.Empty(t, claim(t, c, "q", 10, 0), "the retry must not create a second message")
		})
		t.Run("Claim "+name, func(t *testing.T) {
			id := enqueue(t, c, "q", "x")
			req := &queueboxv1.ClaimRequest{Queue: "q", WorkerId: "w", ClaimId: newClaimID(), LeaseMs: 3_600_000}
			first := cut(t, "INSERT INTO "+db.Table("claim_call"), func() error { _, err := c.Claim(callContext(t), req); return err })
			// A retry that overlaps the unclaim can find the message still leased and its claim id
			// already forgotten, so it must wait.
			req.WaitMs = 15_000
			out := claimWith(t, c, req)
			// The retry is a replay unless the server has already undone the first claim (C20).
			check(t, first, committed || out.GetReplayed())
			require.Len(t, out.GetMessages(), 1)
			require.Equal(t, id, out.GetMessages()[0].GetMessage().GetMessageId())
			require.EqualValues(t, 1, out.GetMessages()[0].GetMessage().GetAttempt())
			_, err := complete(t, c, "q", out.GetMessages()[0])
			require.NoError(t, err)
		})
		type settlement struct {
			name string
			call func(m *queueboxv1.ClaimedMessage) (already bool, err error)
			want queueboxv1.MessageState
			// table is the table that the settlement inserts into.
			table string
		}
		for _, tc := range []settlement{
			{"Complete", func(m *queueboxv1.ClaimedMessage) (bool, error) {
				out, err := c.Complete(callContext(t), completion("q", m))
				return out.GetAlreadySettled(), err
			}, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, "completed"},
			{"Retry", func(m *queueboxv1.ClaimedMessage) (bool, error) {
				out, err := c.Retry(callContext(t), &queueboxv1.RetryRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: proto.Int64(3_600_000)})
				return out.GetAlreadySettled(), err
			}, queueboxv1.MessageState_MESSAGE_STATE_PENDING, "settlement"},
			{"DeadLetter", func(m *queueboxv1.ClaimedMessage) (bool, error) {
				out, err := c.DeadLetter(callContext(t), &queueboxv1.DeadLetterRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
				return out.GetAlreadySettled(), err
			}, queueboxv1.MessageState_MESSAGE_STATE_DEAD, "settlement"},
			{"Release", func(m *queueboxv1.ClaimedMessage) (bool, error) {
				out, err := c.Release(callContext(t), &queueboxv1.ReleaseRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: 3_600_000})
				return out.GetAlreadySettled(), err
			}, queueboxv1.MessageState_MESSAGE_STATE_PENDING, "settlement"},
		} {
			t.Run(tc.name+" "+name, func(t *testing.T) {
				id := enqueue(t, c, "q", "x")
				m := claimOne(t, c, "q", time.Hour)
				first := cut(t, "INSERT INTO "+db.Table(tc.table), func() error { _, err := tc.call(m); return err })
				already, err := tc.call(m)
				require.NoError(t, err)
				check(t, first, already)
				require.Equal(t, tc.want, message(t, c, "q", id).GetState())
			})
		}
	}
}

// The server refuses to start if the database could lose acknowledged writes. The error names the
// setting.
//
// Rules: D9
func TestDatabase_UnsafeDurability(t *testing.T) {
	t.Parallel()
	db := Postgres(t)
	conn := db.Open(t)
	// Use a dedicated role so that the setting does not affect other tests.
	role := "unsafe_" + strings.ReplaceAll(newClaimID(), "-", "")
	for _, q := range []string{
		"CREATE ROLE " + role + " LOGIN SUPERUSER PASSWORD 'hunter2'",
		"ALTER ROLE " + role + " SET synchronous_commit = off",
	} {
		_, err := conn.ExecContext(t.Context(), q)
		require.NoError(t, err)
	}
	t.Cleanup(func() { _, _ = conn.ExecContext(context.WithoutCancel(t.Context()), "DROP ROLE "+role) })
	u, err := url.Parse(db.URL)
	require.NoError(t, err)
	u.User = url.UserPassword(role, "hunter2")
	args := []string{"serve", "--storage=" + u.String(), "--listen=" + FreeAddr(t), "--http-listen=off", "--metrics-listen=off"}
	text, code := Run(t, nil, args...)
	require.NotZero(t, code)
	require.Contains(t, text, "synchronous_commit")
	require.Contains(t, text, "--allow-unsafe-durability")

	s := Start(t, Options{Storage: u.String(), Args: []string{"--allow-unsafe-durability"}})
	enqueue(t, s.Client(t), "q", "x")
}

// The server must work regardless of the role's default isolation level, time zone and output
// formats.
//
// Rules: C5
func TestDatabase_RoleDefaults(t *testing.T) {
	t.Parallel()
	db := Postgres(t)
	conn := db.Open(t)
	role := "odd_" + strings.ReplaceAll(newClaimID(), "-", "")
	for _, q := range []string{
		"CREATE ROLE " + role + " LOGIN SUPERUSER PASSWORD 'hunter2'",
		"ALTER ROLE " + role + " SET default_transaction_isolation = 'serializable'",
		"ALTER ROLE " + role + " SET timezone = 'Asia/Kathmandu'",
		"ALTER ROLE " + role + " SET datestyle = 'German'",
		"ALTER ROLE " + role + " SET intervalstyle = 'sql_standard'",
		"ALTER ROLE " + role + " SET bytea_output = 'escape'",
	} {
		_, err := conn.ExecContext(t.Context(), q)
		require.NoError(t, err)
	}
	t.Cleanup(func() { _, _ = conn.ExecContext(context.WithoutCancel(t.Context()), "DROP ROLE "+role) })
	u, err := url.Parse(db.URL)
	require.NoError(t, err)
	u.User = url.UserPassword(role, "hunter2")
	s := Start(t, Options{Storage: u.String(), Env: []string{"TZ=America/St_Johns"}})
	const n = 200
	enqueueMany(t, s.Client(t), "q", n)
	var wg sync.WaitGroup
	for range 8 {
		c := s.Client(t)
		wg.Go(func() {
			for {
				out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "q", LeaseMs: 60_000})
				if err != nil {
					t.Errorf("claim: %v", err)
					return
				}
				if len(out.GetMessages()) == 0 {
					return
				}
				m := out.GetMessages()[0]
				if d := leaseLength(leaseOf{m, out}); d.Round(time.Second) != time.Minute {
					t.Errorf("lease is %v, want one minute", d)
				}
				if _, err := c.Complete(t.Context(), completion("q", m)); err != nil {
					t.Errorf("complete: %v (%v)", err, status.Code(err))
				}
			}
		})
	}
	wg.Wait()
	require.Equal(t, []string{fmt.Sprint(n)}, Rows(t, conn, `SELECT count(*) FROM queuebox.completed`))
}
