//go:build unix

package sdk

import (
	"bytes"
	"database/sql"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// frameworkPages lists the pages in docs/frameworks, with the SDK and any other program that each needs.
var frameworkPages = []struct{ name, lang, program string }{
	{"django", "python", "python3.13"},
	{"fastapi", "python", ""},
	{"sqlalchemy", "python", ""},
	{"spring", "java", ""},
	{"node", "typescript", ""},
	{"go", "go", ""},
}

// TestFrameworks follows each framework page in an empty directory, and runs the resulting
// application through failures. docs/internals/testing.md describes the form of a page.
//
//nolint:tparallel // the builds would delay the renewals of other tests' short leases
func TestFrameworks(t *testing.T) {
	if *sdkFlag == "" {
		t.Skip("run make test SUITE=sdks")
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
			blocks := codeBlocks(string(text))
			run := func(t *testing.T, variant string) {
				t.Helper()
				p := parseProject(t, blocks, filepath.Join("../../examples/frameworks", page.name), variant)
				a := newApplication(t, clone)
				a.setUp(p.setup, &building)
				a.exercise(p)
			}
			variants := variantsOf(blocks)
			if len(variants) == 0 {
				run(t, "")
			}
			for _, variant := range variants {
				t.Run(variant, func(t *testing.T) { run(t, variant) })
			}
		})
	}
}

// codeBlock is a fenced block of a Markdown page.
type codeBlock struct {
	lang, title, body string
	variants          []string // empty if the block applies to all
}

func codeBlocks(page string) (blocks []codeBlock) {
	for _, match := range regexp.MustCompile("(?ms)^```(\\w+)([^\n]*)\n(.*?)^```$").FindAllStringSubmatch(page, -1) {
		attribute := func(name string) string {
			_, rest, _ := strings.Cut(match[2], " "+name+`="`)
			value, _, _ := strings.Cut(rest, `"`)
			return value
		}
		blocks = append(blocks, codeBlock{match[1], attribute("title"), match[3], splitList(attribute("variant"))})
	}
	return blocks
}

// saveCommand returns shell commands that write the block to the path in its title.
func (b codeBlock) saveCommand() string {
	return fmt.Sprintf("mkdir -p %q\ncat >%q <<'END_OF_FILE'\n%sEND_OF_FILE\n", filepath.Dir(b.title), b.title, b.body)
}

func variantsOf(blocks []codeBlock) (variants []string) {
	for _, b := range blocks {
		variants = append(variants, b.variants...)
	}
	slices.Sort(variants)
	return slices.Compact(variants)
}

// project holds the shell scripts of a page. Without a worker script, the web process runs the worker.
type project struct{ setup, web, worker, try string }

// parseProject collects a variant's scripts, and checks that its files equal those of the example.
func parseProject(t *testing.T, blocks []codeBlock, example, variant string) (p project) {
	t.Helper()
	for _, b := range blocks {
		switch {
		case len(b.variants) > 0 && !slices.Contains(b.variants, variant), b.title == "variables", b.title == "server":
		case b.title == "try":
			p.try = b.body
		case b.title == "web":
			p.web = b.body
		case b.title == "worker":
			p.worker = b.body
		case b.title != "":
			path := filepath.Join(example, variant, b.title)
			if _, err := os.Stat(path); err != nil {
				path = filepath.Join(example, b.title)
			}
			file, err := os.ReadFile(path)
			require.NoError(t, err)
			require.Equal(t, string(file), b.body, "the page differs from %s", path)
			p.setup += b.saveCommand()
		case b.lang == "sh":
			p.setup += b.body
		}
	}
	require.NotEmpty(t, p.web, `the page has no block with title="web"`)
	return p
}

// application is a page's project, with its own database and server.
type application struct {
	t            *testing.T
	dir, address string
	env          []string
	postgres     *dbserver.Postgres
	db           *sql.DB
	server       *serverProcess
	api          *e2e.Client
	processes    []*process
}

func newApplication(t *testing.T, clone string) *application {
	t.Helper()
	a := &application{t: t, dir: t.TempDir(), address: e2e.FreeAddr(t), postgres: dbserver.StartPostgres(t, dbserver.Options{})}
	storage := a.postgres.CreateDatabase("shop")
	a.server = startServerOn(t, storage, "--auto-migrate")
	a.api = dial(t, a.server.address)
	var err error
	a.db, err = sql.Open("pgx", storage)
	require.NoError(t, err)
	a.db.SetMaxIdleConns(0) // a restart would break idle connections
	t.Cleanup(func() { _ = a.db.Close() })
	_, port, _ := net.SplitHostPort(a.address)
	a.env = append(cleanEnvironment(), "QUEUEBOX="+clone, "QUEUEBOX_SERVER="+a.server.address, "PORT="+port,
		"DATABASE_URL=postgres://postgres@"+a.postgres.Addr()+"/shop?sslmode=disable",
		"SPRING_DATASOURCE_URL=jdbc:postgresql://"+a.postgres.Addr()+"/shop?user=postgres", "PIP_REQUIRE_VIRTUALENV=1",
		"PATH="+filepath.Dir(serverBinary(t))+":"+os.Getenv("PATH"))
	return a
}

// setUp runs the script. The directory in which it ends is the project's.
func (a *application) setUp(script string, building *sync.Mutex) {
	building.Lock()
	defer building.Unlock()
	last := filepath.Join(a.t.TempDir(), "pwd")
	cmd := groupCommand(a.t, "bash", "-eo", "pipefail", "-c", script+fmt.Sprintf("printf %%s \"$PWD\" >%q\n", last))
	cmd.Dir, cmd.Env = a.dir, a.env
	out, err := cmd.CombinedOutput()
	require.NoError(a.t, err, "%s", out)
	dir, err := os.ReadFile(last)
	require.NoError(a.t, err)
	a.dir = string(dir)
}

// process is a long-running command and its children.
type process struct {
	name     string
	group    int
	exited   chan struct{} // closed once every process has closed its output
	stopping bool
}

func (p *process) running() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

func (a *application) start(name, script string) *process {
	var log bytes.Buffer
	cmd := groupCommand(a.t, "bash", "-c", script)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = a.dir, a.env, &log, &log
	require.NoError(a.t, cmd.Start())
	p := &process{name: name, group: -cmd.Process.Pid, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait()
		close(p.exited)
	}()
	a.t.Cleanup(func() {
		_ = syscall.Kill(p.group, syscall.SIGKILL)
		<-p.exited
		if a.t.Failed() {
			a.t.Logf("end of the %s log:\n%s", name, log.Bytes()[max(0, log.Len()-6000):])
		}
	})
	a.processes = append(a.processes, p)
	return p
}

// until polls done. Its limit allows for a slow start and for a default lease to expire.
func (a *application) until(what string, done func() bool) {
	for deadline := time.Now().Add(3 * hangTimeout); !done(); time.Sleep(200 * time.Millisecond) {
		for _, p := range a.processes {
			require.Truef(a.t, p.stopping || p.running(), "the %s process exited while the test waited for %s", p.name, what)
		}
		require.Truef(a.t, time.Now().Before(deadline), "timed out waiting for %s", what)
	}
}

// post returns the response's status code, or 0 if there is no response.
func (a *application) post(item string) int {
	request, err := http.NewRequestWithContext(a.t.Context(), http.MethodPost, "http://"+a.address+"/orders", strings.NewReader(`{"item":"`+item+`"}`))
	require.NoError(a.t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := (&http.Client{Timeout: hangTimeout}).Do(request)
	if err != nil {
		return 0
	}
	_ = response.Body.Close()
	return response.StatusCode
}

// order repeats a request until it succeeds. The first ones after a restart may use a broken connection.
func (a *application) order() {
	a.until("an order to be accepted", func() bool { return a.post("tea")/100 == 2 })
}

func (a *application) rows(query string) []string { return e2e.Rows(a.t, a.db, query) }

func (a *application) messages() []*pb.Message {
	out, err := a.api.Admin.ListMessages(a.t.Context(), &pb.ListMessagesRequest{Queue: "orders"})
	if code := status.Code(err); code != codes.NotFound && code != codes.Unavailable {
		require.NoError(a.t, err)
	}
	return out.GetMessages()
}

// requireShipped waits for every message to complete, and checks that each order has one message
// and one shipment.
func (a *application) requireShipped(after string) (messages []*pb.Message) {
	orders := a.rows("SELECT id FROM orders ORDER BY 1")
	a.until("a completed message for each order after "+after, func() bool {
		messages = a.messages()
		completed := 0
		for _, m := range messages {
			require.NotEqualf(a.t, pb.MessageState_MESSAGE_STATE_DEAD, m.GetState(), "after %s: %s", after, m.GetLastError())
			if m.GetState() == pb.MessageState_MESSAGE_STATE_COMPLETED {
				completed++
			}
		}
		return completed == len(messages) && completed >= len(orders)
	})
	require.Lenf(a.t, messages, len(orders), "one message per order after %s", after)
	require.Equalf(a.t, orders, a.rows("SELECT order_id FROM shipments ORDER BY 1"), "one shipment per order after %s", after)
	return messages
}

// blockJob places an order and returns once its handler waits for a lock.
func (a *application) blockJob() (unblock func()) {
	tx, err := a.db.BeginTx(a.t.Context(), nil)
	require.NoError(a.t, err)
	_, err = tx.ExecContext(a.t.Context(), "LOCK TABLE shipments IN SHARE MODE")
	require.NoError(a.t, err)
	a.order()
	a.until("the handler to insert a shipment", func() bool {
		return len(a.rows("SELECT pid FROM pg_locks WHERE relation = 'shipments'::regclass AND mode = 'RowExclusiveLock' AND NOT granted")) > 0
	})
	return func() { _ = tx.Rollback() }
}

func (a *application) exercise(p project) {
	t := a.t
	worker := a.start("web", p.web)
	if p.worker != "" {
		worker = a.start("worker", p.worker)
	}
	a.order()
	shipped := a.requireShipped("a commit")

	try := groupCommand(t, "bash", "-ec", p.try)
	try.Dir, try.Env = a.dir, a.env
	out, err := try.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Len(t, a.requireShipped("the page's requests"), len(shipped)+1, "%s", out)

	require.GreaterOrEqual(t, a.post("sold-out"), http.StatusBadRequest)
	require.Empty(t, a.rows("SELECT id FROM orders WHERE item = 'sold-out'"))
	a.order() // a message from the failed request would arrive before this one
	a.requireShipped("a rollback")

	unblock := a.blockJob()
	a.postgres.Restart()
	unblock()
	a.order()
	a.requireShipped("a database restart")

	unblock = a.blockJob()
	a.server.Kill()
	a.order() // an enqueue in a transaction needs no server
	unblock()
	a.server.Restart()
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
