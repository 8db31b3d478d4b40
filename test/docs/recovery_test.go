package docs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// hangTimeout limits each wait. It only detects hangs.
const hangTimeout = 2 * time.Minute

func TestRecovery_PostgresRecoveryGuide(t *testing.T) {
	t.Parallel()
	first := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{"wal_level": "logical"}})
	second := first.Clone(t)
	second.Start()
	d := newDrill(t, "postgres", first.BinDir)
	d.source, d.target = first.CreateDatabase("app"), second.CreateDatabase("app")
	d.begin(d.source)
	d.backUpAndRestore()

	standby := second.StartStandby(dbserver.Replication{Synchronous: true})
	d.run("copy")
	d.move(strings.Replace(d.target, second.Addr(), second.Addr()+","+standby.Addr(), 1) + "&target_session_attrs=read-write")

	second.Kill()
	d.target = standby.URL("app")
	d.run("failover")
	d.finish()
}

func TestRecovery_MySQLRecoveryGuide(t *testing.T) {
	t.Parallel()
	t.Run("mariadb", func(t *testing.T) {
		t.Parallel()
		primary := dbserver.StartMariaDB(t, dbserver.Options{})
		standby := primary.StartStandby(dbserver.Replication{Synchronous: true})
		followMySQLGuide(t, primary.Server, standby.Server, "failover-mariadb")
	})
	t.Run("mysql", func(t *testing.T) {
		t.Parallel()
		primary := dbserver.StartMySQL(t)
		followMySQLGuide(t, primary.Server, primary.StartStandby().Server, "failover-mysql")
	})
}

// followMySQLGuide follows the guide with two servers. It restores a backup on the first, fails
// over to the second, and moves the data back.
func followMySQLGuide(t *testing.T, first, second *dbserver.Server, failover string) {
	t.Helper()
	d := newDrill(t, "mysql", first.BinDir)
	login := func(file string, s *dbserver.Server) (url string) {
		options := fmt.Appendf(nil, "[client]\nhost=127.0.0.1\nport=%d\nuser=root\n", s.Port)
		require.NoError(t, os.WriteFile(filepath.Join(d.dir, file), options, 0o600))
		return "mysql://root@" + s.Addr() + "/queuebox?tls=false"
	}
	d.source, d.target = login("source.cnf", first), login("target.cnf", second)
	endpoint, url := proxy.ForURL(t, d.source)
	d.begin(url)
	d.backUpAndRestore()

	first.Kill()
	d.run(failover)
	endpoint.Retarget(second.Addr())
	d.awaitProgress()

	first.Start()
	first.Exec("DROP DATABASE queuebox")
	d.source, d.target = login("source.cnf", second), login("target.cnf", first)
	d.move(d.target)
	d.finish()
}

// The test restores a backup of a busy replica set, moves the data to a sharded cluster, and
// restores a backup there.
func TestRecovery_MongoDBRecoveryGuide(t *testing.T) {
	t.Parallel()
	// Dropping the collection waits until MongoDB aborts the transactions of the killed server.
	o := dbserver.Options{Settings: map[string]string{"transactionLifetimeLimitSeconds": "6"}}
	set := dbserver.StartMongoReplicaSet(t, 1, o)
	tools := filepath.Dir(need.Program(t, filepath.Join(os.Getenv("QUEUEBOX_TEST_MONGODB_BIN"), "mongodump")))
	d := newDrill(t, "mongodb", tools)
	d.source, d.deployment = set.URL("queuebox"), set.URL("")
	d.begin(d.source)
	require.NotContains(t, d.backUpAndRestore(), ", restored", "the backup must need no repair")

	cluster := dbserver.StartMongoCluster(t, o, 1, 1)
	client, err := mongo.Connect(options.Client().ApplyURI(cluster.URL("")))
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Disconnect(t.Context())) }()
	for range 2 {
		d.server.Kill()
		d.run("backup-collection")
		d.source, d.deployment = cluster.URL("queuebox"), cluster.URL("")
		require.NoError(t, client.Database("queuebox").Collection("queuebox").Drop(t.Context()))
		out := d.run("restore-collection")
		require.Regexp(t, "ok +schema", out)
		require.NotContains(t, out, ", restored", "the backup must need no repair")
		d.server = e2e.Start(t, e2e.Options{Storage: d.source, Addr: d.server.Addr})
		d.awaitProgress()
	}
	d.finish()
}

func TestRecovery_SQLiteRecoveryGuide(t *testing.T) {
	need.Slow(t, "copies a 100 MB database")
	t.Parallel()
	d := newDrill(t, "sqlite", filepath.Dir(need.Program(t, "sqlite3")))
	d.begin("sqlite://" + filepath.Join(d.dir, "queuebox.db"))
	// Make the file so large that the server writes to it during the backup.
	command(t, d.dir, "sqlite3", "-cmd", ".timeout 60000", "queuebox.db",
		"CREATE TABLE ballast AS SELECT zeroblob(100000) FROM generate_series(1, 1000)")
	d.backUpAndRestore()
	d.target = filepath.Join(d.dir, "moved.db")
	d.move("sqlite://" + d.target)
	d.finish()
}

// A drill runs the recovery commands of one database while a client keeps using the server.
type drill struct {
	t               *testing.T
	page, dir, path string
	source, target  string // the guide's SOURCE and TARGET variables
	deployment      string // its DEPLOYMENT variable
	server          *e2e.Server
	client          *e2e.Client
	stopLoad        func()
	// The messages in sent[lostFrom:lostTo] may be missing, because they are newer than the backup.
	lostFrom, lostTo int

	mu   sync.Mutex
	sent []string // ids of the acknowledged messages in the queue "backlog", indexed by idempotency key
}

func newDrill(t *testing.T, engine, binDir string) *drill {
	t.Helper()
	return &drill{
		t: t, page: "docs/reference/" + engine + ".md", dir: t.TempDir(),
		path: filepath.Dir(e2e.Binary(t)) + ":" + binDir + ":" + os.Getenv("PATH"),
	}
}

// run executes the guide's code block with the given doctest marker, and returns its output.
func (d *drill) run(step string) string {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), hangTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euxo", "pipefail", "-c", snippets(d.t, d.page, step))
	cmd.Dir, cmd.WaitDelay = d.dir, 10*time.Second
	cmd.Env = []string{"PATH=" + d.path, "SOURCE=" + d.source, "TARGET=" + d.target, "DEPLOYMENT=" + d.deployment}
	out, err := cmd.CombinedOutput()
	require.NoError(d.t, err, "%s:\n%s", step, out)
	return string(out)
}

// begin creates the schema, and starts the server and the load.
func (d *drill) begin(url string) {
	out, code := e2e.Run(d.t, nil, "migrate", "--storage", url)
	require.Zero(d.t, code, out)
	d.server = e2e.Start(d.t, e2e.Options{Storage: url})
	d.client = d.server.Client(d.t)
	ctx, cancel := context.WithCancel(d.t.Context())
	var load sync.WaitGroup
	load.Go(func() {
		for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
			d.sendRequests(ctx)
		}
	})
	d.stopLoad = func() { cancel(); load.Wait() }
	d.t.Cleanup(d.stopLoad)
	d.awaitProgress()
}

// sendRequests passes one message through the queue "work" and adds one to the queue "backlog".
// Errors are expected during an outage. The next call retries with the same idempotency key.
func (d *drill) sendRequests(ctx context.Context) {
	_, _ = d.client.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "work"})
	if _, err := d.process(ctx, "work"); err != nil {
		return
	}
	n := d.count()
	r, err := d.client.Enqueue(ctx, &queueboxv1.EnqueueRequest{
		Queue: "backlog", IdempotencyKey: strconv.Itoa(n), OrderingKey: "key",
	})
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.sent = append(d.sent, r.GetMessageId())
	}
}

// process claims and completes one message. It returns the id, or "" if no message was ready.
func (d *drill) process(ctx context.Context, queue string) (id string, err error) {
	r, err := d.client.Claim(ctx, &queueboxv1.ClaimRequest{Queue: queue, WorkerId: "drill"})
	if len(r.GetMessages()) == 0 {
		return "", err
	}
	m := r.GetMessages()[0]
	_, err = d.client.Complete(ctx, &queueboxv1.CompleteRequest{Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
	return m.GetMessage().GetMessageId(), err
}

func (d *drill) count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.sent)
}

func (d *drill) awaitProgress() {
	d.t.Helper()
	want := d.count() + 20
	require.Eventually(d.t, func() bool { return d.count() >= want }, hangTimeout, 20*time.Millisecond, "the server accepts no messages")
}

// backUpAndRestore returns the output of the restore.
func (d *drill) backUpAndRestore() string {
	d.lostFrom = d.count()
	d.run("backup")
	d.awaitProgress()
	d.server.Kill()
	out := d.run("restore")
	d.lostTo = d.count()
	d.server.Restart()
	d.awaitProgress()
	return out
}

// move stops the server, moves the data and starts a server on url.
func (d *drill) move(url string) {
	d.server.Kill()
	d.run("move")
	d.server = e2e.Start(d.t, e2e.Options{Storage: url, Addr: d.server.Addr})
	d.awaitProgress()
}

// finish checks that only the restore lost messages, that no id refers to a different message, and
// that the remaining messages are delivered in order.
func (d *drill) finish() {
	t := d.t
	d.awaitProgress()
	d.stopLoad()
	var kept []string
	for i, id := range d.sent {
		r, err := d.client.Admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "backlog", MessageId: id})
		if status.Code(err) == codes.NotFound && d.lostFrom <= i && i < d.lostTo {
			continue
		}
		require.NoError(t, err, "message %d", i)
		require.Equal(t, strconv.Itoa(i), r.GetMessage().GetIdempotencyKey(), "the id refers to another message")
		kept = append(kept, id)
	}
	require.Less(t, len(kept), len(d.sent), "the restore had no effect")
	for deadline := time.Now().Add(hangTimeout); len(kept) > 0; {
		require.True(t, time.Now().Before(deadline), "%d messages were not delivered", len(kept))
		id, err := d.process(t.Context(), "backlog")
		require.NoError(t, err)
		if id != "" {
			require.Zero(t, slices.Index(kept, id), "message %s is out of order", id)
			kept = kept[1:]
		}
	}
}
