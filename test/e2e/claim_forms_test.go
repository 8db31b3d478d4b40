package e2e

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/sqltx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

// envFormWorker makes the test binary run the formWorker that the variable holds as JSON.
const envFormWorker = "QUEUEBOX_E2E_FORM_WORKER"

const leaseForm, rowLockForm, advisoryForm = "lease", "row lock", "advisory lock"

// formWorker describes a worker process on queue "q". Its worker id is the name of its claim form.
type formWorker struct {
	Server, Engine, URL, Form string
	Lease                     time.Duration
	// Hang makes the worker claim one message and never finish it.
	Hang bool
}

// handlerStart is the line that a worker process prints when a handler starts.
type handlerStart struct {
	Form    string
	Attempt int32
}

func runFormWorker(spec string) error {
	var w formWorker
	if err := json.Unmarshal([]byte(spec), &w); err != nil {
		return err
	}
	engine := EngineNamed(w.Engine)
	db, err := engine.open(&Database{engine, w.URL}, true)
	if err != nil {
		return err
	}
	c, err := queuebox.Dial(w.Server, queuebox.WithRequestTimeout(time.Minute))
	if err != nil {
		return err
	}
	// The timeout ends the process if the test fails to kill it.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	config := queuebox.WorkerConfig{Queue: "q", WorkerID: w.Form, Lease: w.Lease, Concurrency: 2}
	if w.Hang {
		config.Concurrency = 1
	}
	begin := func(m *queuebox.Message) sqltx.Work {
		_ = json.NewEncoder(os.Stdout).Encode(handlerStart{w.Form, m.Attempt})
		if w.Hang {
			<-ctx.Done()
		}
		return func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO business (account, n) VALUES (%s, %s)", m.OrderingKey, m.Payload))
			time.Sleep(10 * time.Millisecond) // lets kills fall between the write and the commit
			return err
		}
	}
	switch w.Form {
	case rowLockForm:
		return sqltx.RunRowLock(ctx, db, c, config, func(ctx context.Context, tx *sql.Tx, m *queuebox.Message) error {
			return begin(m)(ctx, tx)
		})
	case advisoryForm:
		return sqltx.RunAdvisoryLock(ctx, db, c, config, nil, func(_ context.Context, h *queuebox.Handle) (sqltx.Work, error) {
			return begin(h.Message()), nil
		})
	default:
		return rawworker.Run(ctx, queuebox.NewWorker(c, config), "q", func(ctx context.Context, h *queuebox.Handle) error {
			_, err := sqltx.Complete(ctx, db, h, begin(h.Message()))
			return err
		})
	}
}

// start starts the process, which reports to starts. The returned function sends it SIGKILL.
func (w formWorker) start(t *testing.T, starts chan<- handlerStart) (kill func()) {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	spec, err := json.Marshal(w)
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), self)
	var log logs
	cmd.Env, cmd.Stderr = append(os.Environ(), envFormWorker+"="+string(spec)), &log
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			var s handlerStart
			if json.Unmarshal(lines.Bytes(), &s) == nil {
				select {
				case starts <- s:
				default: // the test has stopped reading
				}
			}
		}
	})
	kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		reading.Wait()
		_ = cmd.Wait()
	})
	t.Cleanup(func() {
		kill()
		require.NotContains(t, log.String(), "DATA RACE")
		if t.Failed() {
			t.Logf("%s worker:\n%s", w.Form, &log)
		}
	})
	return kill
}

// Worker processes of all three claim forms share a queue with ordering keys and are killed at
// random. Each message's row must be written once and in key order (CF1, CF4, O1), and only the
// crash of a row-lock worker may leave the attempt uncounted (CF3).
//
// Rules: CF3
func TestClaimForms_SurviveWorkerCrash_Torture(t *testing.T) {
	need.Slow(t, "kills worker processes")
	t.Parallel()
	engines := enginesWhere(func(e *Engine) bool { return e.Name == EnginePostgres || e.Name == EngineMySQL })
	runOnEngines(t, engines, func(t *testing.T, db *Database) {
		const accounts = 30
		s, conn := db.Start(t, shortLeases), db.Open(t)
		c := s.Client(t)
		Rows(t, conn, "CREATE TABLE business (seq SERIAL PRIMARY KEY, account integer, n integer)")
		var ids []string
		add := func() {
			n := len(ids)
			out, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{
				Queue: "q", OrderingKey: fmt.Sprint(n % accounts), Payload: fmt.Append(nil, n), MaxAttempts: 1000,
			})
			require.NoError(t, err)
			ids = append(ids, out.GetMessageId())
		}
		starts := make(chan handlerStart, 1000)
		next := func() (start handlerStart) {
			select {
			case start = <-starts:
			case <-time.After(time.Minute):
				require.Fail(t, "no handler started")
			}
			return start
		}
		worker := func(form string) formWorker {
			return formWorker{Server: s.Addr, Engine: db.Name, URL: db.URL, Form: form, Lease: 2 * time.Second}
		}

		// One message passes through a crash in each form.
		add()
		crash := func(w formWorker) int32 {
			w.Hang = true
			defer w.start(t, starts)()
			return next().Attempt
		}
		advisory := worker(advisoryForm)
		advisory.Lease = time.Hour // only expire_on_close can end this lease in time
		require.EqualValues(t, 1, crash(advisory))
		attempt := crash(worker(leaseForm))
		require.GreaterOrEqual(t, attempt, int32(2), "an advisory-lock crash counts")
		require.Equal(t, attempt+1, crash(worker(rowLockForm)), "a lease crash counts")
		require.Equal(t, attempt+1, crash(worker(rowLockForm)), "a row-lock crash does not count")

		for range accounts {
			add()
		}
		forms, kills := []string{leaseForm, rowLockForm, advisoryForm}, map[string]func(){}
		for _, form := range forms {
			kills[form] = worker(form).start(t, starts)
		}
		for range need.Size(2, 50) {
			for _, i := range rand.Perm(len(forms)) {
				// Each handler adds a message, so the queue never runs dry.
				for left := 1 + rand.IntN(3); left > 0; add() {
					if next().Form == forms[i] {
						left--
					}
				}
				time.Sleep(rand.N(20 * time.Millisecond))
				kills[forms[i]]()
				kills[forms[i]] = worker(forms[i]).start(t, starts)
			}
		}
		eventuallyWithin(t, 2*time.Minute, "every message is finished", func() bool {
			return Rows(t, conn, "SELECT count(*) FROM "+db.Table("message"))[0] == "0"
		})

		requireCompleted(t, c, "q", ids)
		var want []string
		for account := range accounts {
			for n := account; n < len(ids); n += accounts {
				want = append(want, fmt.Sprint(n))
			}
		}
		require.Equal(t, want, Rows(t, conn, "SELECT n FROM business ORDER BY account, seq"))
		failures := map[string]int{}
		for _, id := range ids {
			m := message(t, c, "q", id)
			require.Len(t, m.GetFailedAttempts(), min(int(m.GetAttempt())-1, 10))
			for _, failed := range m.GetFailedAttempts() {
				failures[failed.GetWorkerId()]++
			}
		}
		require.Zero(t, failures[rowLockForm])
		t.Logf("%d messages; failed attempts by form: %v", len(ids), failures)
	})
}
