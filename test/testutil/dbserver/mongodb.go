package dbserver

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// MongoDB is one mongod or mongos process with test commands, such as configureFailPoint, enabled.
// Each entry of Options.Settings is passed with --setParameter. Use Admin instead of Exec and Query.
type MongoDB struct {
	*Server
	program string
	args    []string
}

// StartMongoDB starts a standalone server, which does not support transactions.
func StartMongoDB(t testing.TB, o Options) *MongoDB {
	t.Helper()
	m := newMongod(t, o)
	m.Start()
	return m
}

func newMongoDB(t testing.TB, o Options, program string) *MongoDB {
	t.Helper()
	m := &MongoDB{program: program}
	m.Server = newServer(t, m, o)
	if m.BinDir == "" {
		m.BinDir = MongoDBBinDir()
	}
	if m.BinDir == "" {
		need.Missing(t, "mongodb", "set QUEUEBOX_TEST_MONGODB_BIN to the directory that contains mongod and mongos")
	}
	if m.FakeClock {
		m.compilePreload(need.Program(t, "cc"), bypassFaketime+fewerYields)
	} else if compiler, err := exec.LookPath("cc"); err == nil {
		m.compilePreload(compiler, fewerYields)
	}
	return m
}

// compilePreload builds the shared library that the process loads before all others.
func (m *MongoDB) compilePreload(compiler, source string) {
	m.t.Helper()
	path := filepath.Join(m.Dir, "preload.c")
	m.preload = filepath.Join(m.Dir, "preload.so")
	m.writeFile(path, source)
	m.Run(compiler, "-shared", "-fPIC", "-o", m.preload, path)
}

// fewerYields is the C source of a preloaded shim that keeps MongoDB responsive on a busy machine.
//
// conda-forge builds MongoDB's storage engine in diagnostic mode, which calls sched_yield for every
// read lock and every step of an index search. That costs little on an idle machine. On a busy one,
// each call gives the CPU away, and an update of 200 documents takes seconds. The shim passes on one
// call in a thousand, so that a thread that spins on a lock still makes way for its holder.
const fewerYields = `#include <sys/syscall.h>
#include <unistd.h>

static __thread unsigned yields __attribute__((tls_model("initial-exec")));

int sched_yield(void) { return ++yields % 1000 ? 0 : syscall(SYS_sched_yield); }
`

// bypassFaketime is the C source of a preloaded shim that prevents two deadlocks when MongoDB runs
// under libfaketime.
//
// The first occurs at startup. MongoDB's allocator calls time functions while it initializes, and
// libfaketime calls back into the allocator on first use. The shim therefore sends nanosleep, poll
// and clock_gettime directly to the kernel. Only wall-clock reads go to libfaketime, and only after
// the shim's constructor has run.
//
// The second can occur later. libfaketime's read_config_file allocates memory while it holds a lock.
// If the allocator samples that allocation, it reads the wall clock, which needs the same lock. The
// shim therefore sends clock reads made within read_config_file to the kernel.
const bypassFaketime = `#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*fake_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void load(void) { fake_clock = dlsym(RTLD_NEXT, "clock_gettime"); }

static __thread int reading __attribute__((tls_model("initial-exec")));

int read_config_file(void) {
	static int (*next)(void);
	reading++;
	if (!next) next = dlsym(RTLD_NEXT, "read_config_file");
	int result = next();
	reading--;
	return result;
}

int clock_gettime(clockid_t id, struct timespec *now) {
	return fake_clock && !reading && id == CLOCK_REALTIME ? fake_clock(id, now) : syscall(SYS_clock_gettime, id, now);
}

int nanosleep(const struct timespec *duration, struct timespec *rest) {
	return syscall(SYS_nanosleep, duration, rest);
}

int poll(struct pollfd *fds, nfds_t count, int ms) {
	struct timespec limit = {ms / 1000, ms % 1000 * 1000000L};
	return syscall(SYS_ppoll, fds, count, ms < 0 ? NULL : &limit, NULL, 0);
}
`

// MongoDBBinDir returns the directory that contains mongod, or "" if MongoDB is not installed. It
// searches QUEUEBOX_TEST_MONGODB_BIN if that variable is set, and PATH otherwise.
func MongoDBBinDir() string {
	path, err := exec.LookPath(filepath.Join(os.Getenv("QUEUEBOX_TEST_MONGODB_BIN"), "mongod"))
	if err != nil {
		return ""
	}
	return filepath.Dir(path)
}

func newMongod(t testing.TB, o Options, args ...string) *MongoDB {
	t.Helper()
	m := newMongoDB(t, o, "mongod")
	// Disable journal preallocation, which would create 300 MB of files for each server at startup.
	m.args = slices.Concat(args, []string{
		"--dbpath=" + m.DataDir, "--wiredTigerCacheSizeGB=1", "--wiredTigerEngineConfigString=log=(prealloc=false,file_max=16MB)",
	})
	m.Settings = merge(map[string]string{
		"shutdownTimeoutMillisForSignaledShutdown": "0",
		// Free disk space sooner. MongoDB keeps the files of a dropped collection for this long,
		// and the default is five minutes.
		"minSnapshotHistoryWindowInSeconds": "30",
		// Delete migrated data at once. A range of documents cannot move back to a shard until that
		// shard has deleted its old copy.
		"orphanCleanupDelaySecs": "0",
		// A change stream through mongos lags by up to this interval while a shard is idle.
		"periodicNoopIntervalSecs": "1",
	}, m.Settings)
	require.NoError(t, os.Mkdir(m.DataDir, 0o700))
	require.NoError(t, chown(m.DataDir))
	return m
}

func (m *MongoDB) command() *exec.Cmd {
	args := slices.Concat(m.args, []string{"--bind_ip=127.0.0.1", "--port=" + strconv.Itoa(m.Port), "--nounixsocket", "--quiet"})
	for name, value := range merge(map[string]string{"enableTestCommands": "1", "diagnosticDataCollectionEnabled": "false"}, m.Settings) {
		args = append(args, "--setParameter="+name+"="+value)
	}
	cmd := m.Command(m.program, args...)
	if m.preload != "" {
		cmd.Env = append(cmd.Environ(), "LD_PRELOAD="+m.preload)
	}
	return cmd
}

func (*MongoDB) signals() (clean, immediate syscall.Signal) { return syscall.SIGTERM, syscall.SIGKILL }

// URL returns the URL of a database on this process in --storage format.
func (m *MongoDB) URL(database string) string { return "mongodb://" + m.Addr() + "/" + database }

// Admin runs a command in the admin database of this process and returns the response.
func (m *MongoDB) Admin(command bson.D) bson.Raw {
	m.t.Helper()
	response, err := m.TryAdmin(command)
	require.NoError(m.t, err, "%v", command)
	return response
}

// TryAdmin is like Admin, but it returns the error. Any goroutine can call it.
func (m *MongoDB) TryAdmin(command bson.D) (bson.Raw, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	client, err := mongo.Connect(options.Client().SetHosts([]string{m.Addr()}).SetDirect(true).SetServerMonitoringMode(options.ServerMonitoringModePoll))
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Disconnect(ctx) }()
	return client.Database("admin").RunCommand(ctx, command).Raw()
}

func (m *MongoDB) writable() bool {
	response, err := m.TryAdmin(bson.D{{Key: "hello", Value: 1}})
	return err == nil && response.Lookup("isWritablePrimary").Boolean()
}

// MongoReplicaSet is a replica set. It can be a shard or the config server of a [MongoCluster].
type MongoReplicaSet struct {
	// Name is the name of the replica set, and also its shard name in a cluster.
	Name  string
	Nodes []*MongoDB

	arbiter bool // the last node is an arbiter
}

// StartMongoReplicaSet starts a replica set of the given size and waits until it has a primary.
func StartMongoReplicaSet(t testing.TB, nodes int, o Options) *MongoReplicaSet {
	t.Helper()
	r := newMongoReplicaSet(t, "queuebox", nodes, o)
	startMongoReplicaSets(r)
	return r
}

// StartMongoArbiterSet starts a replica set of two data nodes and an arbiter, which is the last node.
func StartMongoArbiterSet(t testing.TB, o Options) *MongoReplicaSet {
	t.Helper()
	r := newMongoReplicaSet(t, "queuebox", 3, o)
	r.arbiter = true
	startMongoReplicaSets(r)
	return r
}

func newMongoReplicaSet(t testing.TB, name string, nodes int, o Options, args ...string) *MongoReplicaSet {
	t.Helper()
	r := &MongoReplicaSet{Name: name}
	for range nodes {
		r.Nodes = append(r.Nodes, newMongod(t, o, slices.Concat(args, []string{"--replSet=" + name, "--oplogSize=256"})...))
	}
	return r
}

// startMongoReplicaSets starts all nodes of the new replica sets in parallel, initiates each set
// and waits until each has a primary.
func startMongoReplicaSets(sets ...*MongoReplicaSet) {
	var waits []func()
	for _, r := range sets {
		for _, node := range r.Nodes {
			waits = append(waits, node.launch())
		}
	}
	for _, wait := range waits {
		wait()
	}
	for _, r := range sets {
		var members bson.A
		for i, node := range r.Nodes {
			members = append(members, bson.M{"_id": i, "host": node.Addr(), "arbiterOnly": r.arbiter && i == len(r.Nodes)-1})
		}
		// Speed up failover. By default, no election starts until 10 s after the primary fails.
		settings := bson.M{"electionTimeoutMillis": 3000, "heartbeatIntervalMillis": 500}
		r.Nodes[0].Admin(bson.D{{Key: "replSetInitiate", Value: bson.M{"_id": r.Name, "members": members, "settings": settings}}})
	}
	for _, r := range sets {
		r.Primary()
	}
}

// Primary waits until a running node accepts writes, and returns that node.
func (r *MongoReplicaSet) Primary() *MongoDB {
	t := r.Nodes[0].t
	t.Helper()
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		for _, node := range r.Nodes {
			if node.Running() && node.writable() {
				return node
			}
		}
	}
	t.Fatalf("replica set %s elected no primary:\n%s", r.Name, r.Nodes[0].Log())
	return nil
}

// URL returns the URL of a database in --storage format.
func (r *MongoReplicaSet) URL(database string) string {
	return "mongodb://" + r.hosts() + "/" + database + "?replicaSet=" + r.Name
}

func (r *MongoReplicaSet) hosts() string {
	var hosts []string
	for _, node := range r.Nodes {
		hosts = append(hosts, node.Addr())
	}
	return strings.Join(hosts, ",")
}

// MongoCluster is a sharded cluster. Its balancer is off, so data moves only when a test moves it.
type MongoCluster struct {
	Config *MongoReplicaSet
	// Shards are named shard0, shard1 and so on.
	Shards []*MongoReplicaSet
	// Router is the mongos whose address appears in [MongoCluster.URL].
	Router *MongoDB

	t       testing.TB
	options Options
}

// StartMongoCluster starts a config server, a mongos and len(shardNodes) shards. Shard i has
// shardNodes[i] nodes. o.BinDir applies to every process; the other options apply only to shards.
func StartMongoCluster(t testing.TB, o Options, shardNodes ...int) *MongoCluster {
	t.Helper()
	c := &MongoCluster{t: t, options: o}
	c.Config = newMongoReplicaSet(t, "config", 1, Options{BinDir: o.BinDir}, "--configsvr")
	for _, nodes := range shardNodes {
		c.newShard(nodes)
	}
	startMongoReplicaSets(append([]*MongoReplicaSet{c.Config}, c.Shards...)...)
	c.Router = c.StartRouter(Options{BinDir: o.BinDir})
	c.Router.Admin(bson.D{{Key: "balancerStop", Value: 1}})
	for _, shard := range c.Shards {
		c.register(shard)
	}
	return c
}

func (c *MongoCluster) newShard(nodes int) *MongoReplicaSet {
	c.t.Helper()
	shard := newMongoReplicaSet(c.t, fmt.Sprint("shard", len(c.Shards)), nodes, c.options, "--shardsvr")
	c.Shards = append(c.Shards, shard)
	return shard
}

func (c *MongoCluster) register(shard *MongoReplicaSet) {
	c.t.Helper()
	c.Router.Admin(bson.D{{Key: "addShard", Value: shard.Name + "/" + shard.hosts()}, {Key: "name", Value: shard.Name}})
}

// AddShard starts an empty shard of the given size and adds it to the cluster.
func (c *MongoCluster) AddShard(nodes int) *MongoReplicaSet {
	c.t.Helper()
	shard := c.newShard(nodes)
	startMongoReplicaSets(shard)
	c.register(shard)
	return shard
}

// StartRouter starts another mongos. Set Options.FakeClock to give it a clock of its own.
func (c *MongoCluster) StartRouter(o Options) *MongoDB {
	c.t.Helper()
	m := newMongoDB(c.t, o, "mongos")
	m.args = []string{"--configdb=" + c.Config.Name + "/" + c.Config.hosts()}
	m.Settings = merge(map[string]string{"mongosShutdownTimeoutMillisForSignaledShutdown": "0"}, m.Settings)
	m.Start()
	return m
}

// URL returns the URL of a database in --storage format.
func (c *MongoCluster) URL(database string) string { return c.Router.URL(database) }
