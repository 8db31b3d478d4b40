// Withmongodb runs a command with a temporary MongoDB deployment. scripts/with-mongodb builds and
// runs this program. A shell script alone could not initiate the replica set, because the MongoDB
// server packages do not include a client such as mongosh.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"testing"

	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func main() {
	testing.Init() // Register the -test.short flag, which package dbserver reads.
	sharded := flag.Bool("sharded", false, "start a cluster with two shards instead of a replica set")
	flag.Usage = func() { fmt.Fprintln(os.Stderr, "usage: scripts/with-mongodb [--sharded] COMMAND [ARGUMENT...]") }
	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}
	p := &process{}
	p.exit(run(p, *sharded, flag.Args()))
}

// run runs the command in args and returns its exit status. If [testdb.EnvMongoDB] is not set and
// MongoDB is installed, run first starts a temporary deployment and sets that variable for the
// command.
func run(p *process, sharded bool, args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	p.Cleanup(stop)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	switch {
	case os.Getenv(testdb.EnvMongoDB) != "":
	case dbserver.MongoDBBinDir() == "":
		p.Logf("MongoDB not found; continuing without it (set QUEUEBOX_TEST_MONGODB_BIN or %s)", testdb.EnvMongoDB)
	case sharded:
		cmd.Env = append(cmd.Environ(), testdb.EnvMongoDB+"="+dbserver.StartMongoCluster(p, dbserver.Options{}, 1, 1).URL("admin"))
	default:
		cmd.Env = append(cmd.Environ(), testdb.EnvMongoDB+"="+dbserver.StartMongoReplicaSet(p, 1, dbserver.Options{}).URL("admin"))
	}
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return max(exit.ExitCode(), 1)
	}
	if err != nil {
		p.Fatal(err)
	}
	return 0
}

// process implements the methods of testing.TB that package dbserver calls, so that dbserver can
// start servers outside a test. The exit method runs the cleanups that stop those servers.
type process struct {
	testing.TB
	cleanups []func()
}

func (*process) Helper()                             {}
func (*process) Name() string                        { return "with-mongodb" }
func (p *process) Cleanup(f func())                  { p.cleanups = append(p.cleanups, f) }
func (p *process) Errorf(format string, args ...any) { p.Logf(format, args...) }
func (p *process) FailNow()                          { p.exit(1) }
func (p *process) Fatal(args ...any)                 { p.Fatalf("%s", fmt.Sprint(args...)) }
func (p *process) Skipf(format string, args ...any)  { p.Fatalf(format, args...) }

func (p *process) Logf(format string, args ...any) {
	fmt.Fprintln(os.Stderr, p.Name()+":", fmt.Sprintf(format, args...))
}

func (p *process) Fatalf(format string, args ...any) {
	p.Logf(format, args...)
	p.exit(1)
}

func (p *process) exit(status int) {
	cleanups := p.cleanups
	p.cleanups = nil // A failing cleanup calls exit again, which must not rerun the cleanups.
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}
	os.Exit(status)
}
