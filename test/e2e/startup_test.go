package e2e

import (
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// startWaiting starts a server and requires that it reports cause on its ports.
func startWaiting(t *testing.T, url, cause string) *Server {
	t.Helper()
	s := Start(t, Options{Storage: url, Args: []string{"--auto-migrate"}, NotReady: true})
	eventually(t, "readiness names the cause", func() bool {
		code, body, _ := s.get(callContext(t), "/readyz")
		return code == http.StatusServiceUnavailable && strings.Contains(body, cause)
	})
	code, _ := s.Get(t, "/livez")
	require.Equal(t, http.StatusOK, code)
	_, err := s.Client(t).Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q"})
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.ErrorContains(t, err, cause)
	return s
}

func requireRecovers(t *testing.T, s *Server) {
	t.Helper()
	require.NoError(t, s.WaitServing(hangTimeout))
	enqueue(t, s.Client(t), "q", "x")
	s.Kill()
}

func requireExits(t *testing.T, url, want string) {
	t.Helper()
	s := Start(t, Options{Storage: url, NotReady: true})
	code, err := s.ExitCode(hangTimeout)
	require.NoError(t, err)
	require.Equal(t, 1, code)
	require.Contains(t, s.Log(), want)
}

func TestStartup_SignalEndsTheWaitForTheDatabase(t *testing.T) {
	t.Parallel()
	for engine, url := range map[string]string{
		EnginePostgres: "postgres://u:hunter2@127.0.0.1:1/q", EngineMySQL: "mysql://u:hunter2@127.0.0.1:1/q",
		EngineMSSQL: "sqlserver://u:hunter2@127.0.0.1:1?database=q", EngineMongoDB: "mongodb://u:hunter2@127.0.0.1:1/q?serverSelectionTimeoutMS=500",
	} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			s := startWaiting(t, url, "connection refused")
			text, code := Run(t, nil, "healthcheck", "--listen="+s.Addr, "--timeout=1m")
			require.Equal(t, 1, code)
			require.Contains(t, text, "not ready: the database is unreachable")
			s.Signal(syscall.SIGTERM)
			code, err := s.ExitCode(hangTimeout)
			require.NoError(t, err)
			require.Zero(t, code)
			require.Contains(t, s.Log(), "waiting for the database")
			require.NotContains(t, s.Log(), "hunter2")
		})
	}
}

func TestStartup_WaitingServerUsesTLS(t *testing.T) {
	t.Parallel()
	const cause = "connection refused"
	ca := testcert.NewCA(t)
	cert := ca.Issue(t, "127.0.0.1")
	s := Start(t, Options{
		Storage: "postgres://u@127.0.0.1:1/q", Args: []string{"--tls-cert=" + cert.CertFile, "--tls-key=" + cert.KeyFile}, NotReady: true,
	})
	eventually(t, "the metrics port names the cause without TLS", func() bool {
		_, body, _ := s.get(callContext(t), "/readyz")
		return strings.Contains(body, cause)
	})
	conn, err := grpc.NewClient(s.Addr, grpc.WithTransportCredentials(credentials.NewTLS(ca.ClientConfig())))
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	_, err = queueboxv1.NewProducerServiceClient(conn).Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q"})
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.ErrorContains(t, err, cause)
	text, code := Run(t, nil, "healthcheck", "--listen="+s.Addr, "--timeout=1m")
	require.Equal(t, 1, code)
	require.Contains(t, text, "not ready: the database is unreachable")
}

func TestStartup_ServerWaitsForItsDatabase(t *testing.T) {
	t.Parallel()
	t.Run(EnginePostgres, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EnginePostgres)
		pg := dbserver.StartPostgres(t, dbserver.Options{})
		pg.Exec("CREATE ROLE app LOGIN CONNECTION LIMIT 0")
		pg.Exec("CREATE DATABASE q OWNER app")
		url := strings.Replace(pg.URL("q"), "postgres@", "app@", 1)
		s := startWaiting(t, url, "no free connection")
		pg.Exec("ALTER ROLE app CONNECTION LIMIT -1")
		requireRecovers(t, s)

		pg.Exec("ALTER ROLE app SET default_transaction_read_only = on")
		s = startWaiting(t, url, "read-only")
		pg.Exec("ALTER ROLE app RESET ALL")
		requireRecovers(t, s)

		requireExits(t, pg.URL("missing"), "does not exist")
		requireExits(t, strings.Replace(url, "app@", "nobody@", 1), "check the user and password")
	})
	t.Run(EngineMySQL, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EngineMySQL)
		m := dbserver.StartMariaDB(t, dbserver.Options{})
		m.Exec("CREATE USER app@'127.0.0.1' WITH MAX_USER_CONNECTIONS -1")
		m.Exec("GRANT ALL ON q.* TO app@'127.0.0.1'")
		url := strings.Replace(m.CreateDatabase("q"), "root@", "app@", 1)
		s := startWaiting(t, url, "connection limit")
		m.Exec("ALTER USER app@'127.0.0.1' WITH MAX_USER_CONNECTIONS 0")
		requireRecovers(t, s)
		requireExits(t, strings.Replace(url, "app@", "app:wrong@", 1), "check the user and password")
	})
	t.Run(EngineMongoDB, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EngineMongoDB)
		set := dbserver.StartMongoReplicaSet(t, 1, dbserver.Options{})
		set.Primary().Admin(bson.D{{Key: "replSetStepDown", Value: 3600}, {Key: "force", Value: true}})
		s := startWaiting(t, set.URL("q"), "no primary")
		set.Nodes[0].Admin(bson.D{{Key: "replSetFreeze", Value: 0}})
		requireRecovers(t, s)
		requireExits(t, strings.Replace(set.URL("q"), "//", "//app:wrong@", 1), "authentication failed")
	})
}
