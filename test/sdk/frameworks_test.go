//go:build unix

package sdk

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// frameworkPages lists the pages in docs/frameworks, with the SDK and any other program that each needs.
var frameworkPages = []struct {
	name, lang, program string
	// keywordArguments is set if a payload is a function's arguments, so that a release cannot
	// handle a payload with a field that it does not know.
	keywordArguments bool
}{
	{name: "django", lang: "python", program: "python3.13", keywordArguments: true},
	{name: "fastapi", lang: "python"},
	{name: "sqlalchemy", lang: "python"},
	{name: "spring", lang: "java"},
	{name: "node", lang: "typescript"},
	{name: "go", lang: "go"},
}

// TestFrameworks follows each framework page in an empty directory, and takes the resulting
// application through its stages. docs/internals/testing.md describes the form of a page.
//
//nolint:tparallel // the builds would delay the renewals of other tests' short leases
func TestFrameworks(t *testing.T) {
	if *sdkFlag == "" {
		t.Skip("run make test SUITE=sdk-guides")
	}
	clone := copyTrackedFiles(t)
	var building sync.Mutex // a page may build an SDK inside the shared clone
	for _, page := range frameworkPages {
		if !slices.Contains(splitList(*sdkFlag), page.lang) {
			continue
		}
		t.Run(page.name, func(t *testing.T) {
			t.Parallel()
			requireSDK(t, page.lang)
			if page.program != "" {
				need.Program(t, page.program)
			}
			text, err := os.ReadFile(filepath.Join("../../docs/frameworks", page.name+".md"))
			require.NoError(t, err)
			variants := variantsOf(codeBlocks(string(text)))
			overlays := overlaysOf(t, page.name, variants)
			if len(variants) == 0 {
				variants = []string{onlyVariant}
			}
			for _, variant := range variants {
				t.Run(variant, func(t *testing.T) {
					p := parseProject(t, string(text), filepath.Join("../../examples/frameworks", page.name), variant)
					a := newApplication(t, clone)
					a.setUp(p.setup, &building)
					a.stage("Failures", func(a *application) { a.exercise(p) })
					if overlay, ok := overlays[variant]; ok {
						a.stage("SecondRelease", func(a *application) {
							a.addEnum(page.name, &building)
							a.rollOut(p, a.buildRelease(overlay, &building), page.keywordArguments)
						})
					}
					a.stage("OwnTest", func(a *application) { a.runOwnTest(p, &building) })
				})
			}
			require.NotEmpty(t, overlays, "the page has no second release in %s", secondReleases)
		})
	}
}

// onlyVariant names the subtest of a page without variants, so that all stages have the same depth.
const onlyVariant = "default"

// blockJob places an order and returns once its handler waits for a lock.
func (a *application) blockJob() (unblock func()) {
	tx, err := a.db.BeginTx(a.t.Context(), nil)
	require.NoError(a.t, err)
	_, err = tx.ExecContext(a.t.Context(), "LOCK TABLE shipments IN SHARE MODE")
	require.NoError(a.t, err)
	a.order("tea")
	a.until("the handler to insert a shipment", func() bool {
		return len(a.rows("SELECT pid FROM pg_locks WHERE relation = 'shipments'::regclass AND mode = 'RowExclusiveLock' AND NOT granted")) > 0
	})
	return func() { _ = tx.Rollback() }
}

// exercise takes the application through a commit, a rollback, restarts and a graceful stop.
func (a *application) exercise(p project) {
	t := a.t
	processes := a.deploy(p)
	worker := processes[len(processes)-1]
	a.order("tea")
	shipped := a.requireShipped("a commit")

	out := a.run(p.try)
	require.Len(t, a.requireShipped("the page's requests"), len(shipped)+1, "%s", out)

	require.GreaterOrEqual(t, a.post("/orders", "sold-out"), http.StatusBadRequest)
	require.Empty(t, a.rows("SELECT id FROM orders WHERE item = 'sold-out'"))
	a.order("tea") // a message from the failed request would arrive before this one
	a.requireShipped("a rollback")

	unblock := a.blockJob()
	a.postgres.Restart()
	unblock()
	a.order("tea")
	a.requireShipped("a database restart")

	unblock = a.blockJob()
	a.withoutServer(func() {
		a.order("tea")
		unblock()
	})
	before := a.requireShipped("a server restart")

	unblock = a.blockJob()
	worker.stopping = true
	require.NoError(t, syscall.Kill(worker.group, syscall.SIGTERM))
	time.Sleep(3 * quietPeriod) // lets a framework close its connection pool too early
	require.True(t, worker.running(), "the worker waits for its job after SIGTERM")
	unblock()
	a.until("the worker to exit", func() bool { return !worker.running() })
	for _, m := range a.messages() {
		if !slices.ContainsFunc(before, func(old *pb.Message) bool { return old.GetMessageId() == m.GetMessageId() }) {
			require.Equal(t, "COMPLETED", state(m), "a graceful stop finishes the job: %s", m.GetLastError())
			require.EqualValues(t, 1, m.GetAttempt(), "a graceful stop spends no attempt")
		}
	}
	a.requireShipped("SIGTERM")
}

// runOwnTest runs the page's test with the live server and database in its environment, and checks
// that it changes neither.
func (a *application) runOwnTest(p project, building *sync.Mutex) {
	require.NotEmpty(a.t, p.test, `the page has no section "Test it" with a block with title="test"`)
	// A worker that the test starts by accident would claim this order's message.
	a.withoutServer(func() {
		web := a.start("web", p.web)
		a.order("tea")
		a.stop(syscall.SIGKILL, web)
	})
	a.until("the order's message to arrive", func() bool { return a.waitingRows() == 0 && len(a.messages()) > 0 })
	before := a.snapshot()
	building.Lock()
	defer building.Unlock()
	out := a.run(p.testSetup + p.test)
	require.Equal(a.t, before, a.snapshot(), "the page's test must not reach live data:\n%s", out)
}

// waitingRows counts the messages that were enqueued through SQL and that no server has accepted.
func (a *application) waitingRows() int { return len(a.rows("SELECT 1 FROM queuebox.incoming")) }

// snapshot describes the application's rows, and every queue and message.
func (a *application) snapshot() []string {
	// A waiting row is read first, because the server may turn it into a message at any time.
	lines := a.rows(`SELECT 'waiting ' || i::text FROM queuebox.incoming i
		UNION ALL SELECT 'order ' || o::text FROM orders o
		UNION ALL SELECT 'shipment ' || s::text FROM shipments s ORDER BY 1`)
	queues, err := a.api.Admin.ListQueues(a.t.Context(), &pb.ListQueuesRequest{})
	require.NoError(a.t, err)
	for _, queue := range queues.GetQueues() {
		lines = append(lines, queue.String())
	}
	for _, m := range a.messages() {
		lines = append(lines, m.String())
	}
	return lines
}
