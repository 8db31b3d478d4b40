//go:build unix

package sdk

import (
	"bytes"
	"database/sql"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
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
)

// release is one version of an application: its directory and the address of its web process.
type release struct{ dir, address string }

// application is a page's project, with its own database and server.
type application struct {
	release   // receives the commands and requests
	t         *testing.T
	env       []string
	postgres  *dbserver.Postgres
	db        *sql.DB
	server    *serverProcess
	api       *e2e.Client
	processes []*process
}

func newApplication(t *testing.T, clone string) *application {
	t.Helper()
	a := &application{
		release:  release{dir: t.TempDir(), address: e2e.FreeAddr(t)},
		t:        t,
		postgres: dbserver.StartPostgres(t, dbserver.Options{}),
	}
	storage := a.postgres.CreateDatabase("shop")
	a.server = startServerOn(t, storage, "--auto-migrate")
	a.api = dial(t, a.server.address)
	var err error
	a.db, err = sql.Open("pgx", storage)
	require.NoError(t, err)
	a.db.SetMaxIdleConns(0) // a restart would break idle connections
	t.Cleanup(func() { _ = a.db.Close() })
	a.env = append(cleanEnvironment(), "QUEUEBOX="+clone, "QUEUEBOX_SERVER="+a.server.address,
		"DATABASE_URL=postgres://postgres@"+a.postgres.Addr()+"/shop?sslmode=disable",
		"SPRING_DATASOURCE_URL=jdbc:postgresql://"+a.postgres.Addr()+"/shop?user=postgres", "PIP_REQUIRE_VIRTUALENV=1",
		"PATH="+filepath.Dir(serverBinary(t))+":"+os.Getenv("PATH"), shortLivedJVM())
	return a
}

// stage runs a subtest, whose processes end with it.
func (a *application) stage(name string, run func(*application)) {
	a.t.Run(name, func(t *testing.T) {
		view := *a
		view.t = t
		run(&view)
	})
}

// command returns a command that runs the script in the release's directory.
func (a *application) command(script string) *exec.Cmd {
	_, port, _ := net.SplitHostPort(a.address)
	cmd := groupCommand(a.t, "bash", "-eo", "pipefail", "-c", script)
	cmd.Dir = a.dir
	cmd.Env = append(slices.Clone(a.env), "PORT="+port)
	return cmd
}

// run runs a script that must succeed, and returns its output.
func (a *application) run(script string) string {
	out, err := a.command(script).CombinedOutput()
	require.NoError(a.t, err, "%s", out)
	return string(out)
}

// setUp runs the script. The directory in which it ends is the project's.
func (a *application) setUp(script string, building *sync.Mutex) {
	building.Lock()
	defer building.Unlock()
	last := filepath.Join(a.t.TempDir(), "pwd")
	a.run(script + fmt.Sprintf("printf %%s \"$PWD\" >%q\n", last))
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
	cmd := a.command(script)
	cmd.Stdout = &log
	cmd.Stderr = &log
	require.NoError(a.t, cmd.Start())
	p := &process{name: name, group: -cmd.Process.Pid, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait()
		close(p.exited)
	}()
	a.t.Cleanup(func() {
		if p.running() {
			_ = syscall.Kill(p.group, syscall.SIGKILL)
		}
		<-p.exited
		if a.t.Failed() {
			a.t.Logf("end of the %s log:\n%s", name, log.Bytes()[max(0, log.Len()-6000):])
		}
	})
	a.processes = append(a.processes, p)
	return p
}

// deploy starts the release's processes. The last one runs the worker.
func (a *application) deploy(p project) []*process {
	processes := []*process{a.start(filepath.Base(a.dir)+" web", p.web)}
	if p.worker != "" {
		processes = append(processes, a.start(filepath.Base(a.dir)+" worker", p.worker))
	}
	return processes
}

// stop sends a signal to the processes and waits for them to exit.
func (a *application) stop(signal syscall.Signal, processes ...*process) {
	for _, p := range processes {
		p.stopping = true
		require.NoError(a.t, syscall.Kill(p.group, signal))
	}
	a.until("the application to exit", func() bool { return !slices.ContainsFunc(processes, (*process).running) })
}

// withoutServer runs the function while the server is stopped.
func (a *application) withoutServer(run func()) {
	a.server.Kill()
	defer a.server.Restart() // the next stage needs it even after a failure
	run()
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

// request returns the response's status code and body, or 0 if there is no response.
func (a *application) request(method, path, body string) (int, []byte) {
	request, err := http.NewRequestWithContext(a.t.Context(), method, "http://"+a.address+path, strings.NewReader(body))
	require.NoError(a.t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := (&http.Client{Timeout: hangTimeout}).Do(request)
	if err != nil {
		return 0, nil
	}
	defer func() { _ = response.Body.Close() }()
	answer, _ := io.ReadAll(response.Body)
	return response.StatusCode, answer
}

// post orders an item, and returns the response's status code.
func (a *application) post(path, item string) int {
	code, _ := a.request(http.MethodPost, path, `{"item":"`+item+`"}`)
	return code
}

// order repeats a request until it succeeds. The first ones after a restart may use a broken connection.
func (a *application) order(item string) {
	a.until("an order to be accepted", func() bool { return a.post("/orders", item)/100 == 2 })
}

func (a *application) rows(query string) []string { return e2e.Rows(a.t, a.db, query) }

func (a *application) messages() []*pb.Message {
	out, err := a.api.Admin.ListMessages(a.t.Context(), &pb.ListMessagesRequest{Queue: "orders", PageSize: 500})
	if code := status.Code(err); code != codes.NotFound && code != codes.Unavailable {
		require.NoError(a.t, err)
	}
	return out.GetMessages()
}

// requireShipped waits for every message except receipts to complete, and checks that each order
// has one such message and one shipment.
func (a *application) requireShipped(after string) (messages []*pb.Message) {
	orders := a.rows("SELECT id FROM orders ORDER BY 1")
	a.until("a completed message for each order after "+after, func() bool {
		messages = nil
		completed := 0
		for _, m := range a.messages() {
			require.NotEqualf(a.t, pb.MessageState_MESSAGE_STATE_DEAD, m.GetState(), "after %s: %s", after, m.GetLastError())
			if isReceipt(m) {
				continue
			}
			messages = append(messages, m)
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
