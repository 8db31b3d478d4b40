package sdk

import (
	"bufio"
	"encoding/json"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// obj is a JSON object: a command, a message or a handler step.
type obj = map[string]any

// merge adds the fields of each override to base.
func merge(base obj, overrides ...obj) obj {
	for _, o := range overrides {
		maps.Copy(base, o)
	}
	return base
}

// output is a line that a driver writes: a response or an event.
type output struct {
	OK               *result
	Error            *sdkError
	Event, ID, Cause string
	Name, Task       string
	Context          string
	TraceID          string `json:"trace_id"`
	SpanID           string `json:"span_id"`
	ParentID         string `json:"parent_id"`

	GroupKey     string       `json:"group_key"`
	BatchKey     string       `json:"batch_key"`
	BatchQueue   string       `json:"batch_queue"`
	AfterBatch   string       `json:"after_batch"`
	BatchOutcome batchOutcome `json:"batch_outcome"`
	Checkpoint   any
	MaxAttempts  int `json:"max_attempts"`
}

type batchOutcome struct{ Completed, Dead, Cancelled int }

type batch struct {
	batchOutcome

	Unfinished       int
	WaitingCallbacks int `json:"waiting_callbacks"`
	Released         bool
	CancelRequested  bool `json:"cancel_requested"`
}

// invalidLine is the event that the harness records for a line that it cannot parse.
const invalidLine = "invalid line"

type result struct {
	messageTimes

	ID, Cause string
	Reference string
	IDs       []string
	Duplicate bool
	Result    any
	Results   []result

	IgnoresSecondSigint bool `json:"ignores_second_sigint"`

	Applied     bool
	Differences []difference
	Stats       obj

	State             string // of a message or a worker
	Finished, Healthy bool
	Running           int
	Error             *sdkError
	DeadReason        string `json:"dead_reason"`
	ReasonCode        string `json:"reason_code"`
	LastError         string `json:"last_error"`
	Progress          string
	ReplacedBy        string `json:"replaced_by"`
	Attempt           int
	Refused           bool

	Key           string // of a batch
	Batch         batch
	SkippedQueues []string `json:"skipped_queues"`

	Name, Cron string // of a schedule
	TimeZone   string `json:"time_zone"`
	EveryMs    int64  `json:"every_ms"`
	Paused     bool
	Owner      string
	Suspended  bool
	Names      []string
	Times      []int64

	Messages      []listedMessage
	NextPageToken string `json:"next_page_token"`
	Count         int    // of a redrive or a purge
}

type listedMessage struct {
	messageTimes

	ID, Task, Status, Progress string
	Attempt                    int
	DeadReason                 string  `json:"dead_reason"`
	ReasonCode                 string  `json:"reason_code"`
	LastError                  string  `json:"last_error"`
	IdempotencyKey             string  `json:"idempotency_key"`
	OrderingKey                string  `json:"ordering_key"`
	GroupKey                   string  `json:"group_key"`
	Available                  float64 `json:"available_time_ms"`
	Attributes                 map[string]string
	Data                       any
	DataFailed                 bool `json:"data_failed"`
}

// messageTimes holds milliseconds since the Unix epoch, or 0.
type messageTimes struct {
	Create float64 `json:"create_time_ms"`
	Claim  float64 `json:"claim_time_ms"`
	Finish float64 `json:"finish_time_ms"`
}

type difference struct{ Field, Declared, Stored string }

type sdkError struct {
	Code, Reason, Field, Message string
	ReplacedBy                   string `json:"replaced_by"`
	BatchKey                     string `json:"batch_key"`
}

// starting limits how many processes start at once. Start-up takes most of a scenario's CPU time,
// and would otherwise delay the renewals of other scenarios.
var starting = make(chan struct{}, runtime.GOMAXPROCS(0))

// driver is a running driver process.
type driver struct {
	s        *scenario
	cmd      *exec.Cmd
	stdin    io.Writer
	logFile  string
	commands int
	exited   atomic.Bool
	mayExit  bool

	mu      sync.Mutex
	outputs []output
}

// connect starts the driver under test. The options override those of the connect command.
func (s *scenario) connect(options ...obj) *driver {
	return s.connectVariant(s.variants[0], options...)
}

func (s *scenario) connectVariant(v variant, options ...obj) *driver {
	d := s.launch(v)
	command := obj{"address": s.defect.wrap(s), "deadline_ms": (hangTimeout / 2).Milliseconds()}
	maps.DeleteFunc(merge(command, options...), func(_ string, v any) bool { return v == nil })
	d.ok("connect", command)
	return d
}

// launch starts a driver and sends it no command.
func (s *scenario) launch(v variant) *driver {
	starting <- struct{}{}
	started := sync.OnceFunc(func() { <-starting })
	// SDKs connect lazily, so start-up lasts until the driver's second line of output. In some
	// scenarios that line comes much later.
	defer time.AfterFunc(*shortLease, started)

	d := &driver{s: s, cmd: s.command(v.path), logFile: filepath.Join(s.t.TempDir(), "stderr")}
	go d.read(d.start(), started)
	s.drivers = append(s.drivers, d)
	return d
}

// cleanEnvironment returns the environment without the variables that configure an SDK.
func cleanEnvironment() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "QUEUEBOX_") || strings.HasPrefix(v, "OTEL_")
	})
}

// start starts the process and returns its standard output.
func (d *driver) start() io.Reader {
	t := d.s.t
	log, err := os.Create(d.logFile)
	require.NoError(t, err)
	defer func() { _ = log.Close() }()
	stdout, writer := io.Pipe()
	d.cmd.Dir, d.cmd.Stdout, d.cmd.Stderr = filepath.Dir(d.logFile), writer, log
	d.cmd.Env = slices.Concat(cleanEnvironment(), d.s.env, d.s.defect.env)
	d.cmd.SysProcAttr, d.cmd.WaitDelay = newProcessGroup(), 5*time.Second
	d.stdin, err = d.cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, d.cmd.Start())
	go func() {
		_ = d.cmd.Wait()
		_ = writer.Close()
	}()

	// The watchdog kills the driver and its children when the pipe closes, even if this process dies.
	watchdog := d.shell(`read -r line; kill -s KILL -- "-$0"`)
	pipe, err := watchdog.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, watchdog.Start())
	t.Cleanup(func() {
		_ = pipe.Close()
		_ = watchdog.Wait()
		d.checkLog()
	})
	return stdout
}

// shell returns a command that runs script with the driver's process group id in $0.
func (d *driver) shell(script string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", script, strconv.Itoa(d.cmd.Process.Pid))
	cmd.SysProcAttr = newProcessGroup()
	return cmd
}

func (d *driver) read(stdout io.Reader, started func()) {
	defer d.exited.Store(true)
	lines := bufio.NewScanner(stdout)
	lines.Buffer(nil, maxFrameBytes)
	for n := 1; lines.Scan(); n++ {
		if n == 2 {
			started()
		}
		var o output
		if err := json.Unmarshal(lines.Bytes(), &o); err != nil {
			o = output{Event: invalidLine, Name: lines.Text()}
		}
		if d.s.defect.output != nil {
			d.s.defect.output(&o)
		}
		d.mu.Lock()
		d.outputs = append(d.outputs, o)
		d.mu.Unlock()
	}
}

func (d *driver) log() string {
	text, _ := os.ReadFile(d.logFile)
	return string(text)
}

// checkLog looks for claim tokens in the driver's log, and prints the log if the scenario failed.
func (d *driver) checkLog() {
	t, log := d.s.t, d.log()
	if slices.ContainsFunc(d.s.deliveries(), func(m *pb.ClaimedMessage) bool { return strings.Contains(log, m.GetClaimToken()) }) {
		t.Error("the driver logged a claim token")
	} else if t.Failed() {
		if responses := d.events("", ""); len(responses) > 0 {
			t.Logf("error in the last response: %+v", responses[len(responses)-1].Error)
		}
		t.Logf("end of the driver's log:\n%s", log[max(0, len(log)-3000):])
	}
}

// events returns the events with the given name, or the responses if name is empty. An empty id
// matches every message.
func (d *driver) events(name, id string) []output {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.outputs), func(o output) bool { return o.Event != name || id != "" && o.ID != id })
}

// await waits for the named event of each message, and returns that of the last message.
func (d *driver) await(name string, ids ...string) output {
	for _, id := range ids {
		d.s.until("the event "+name, func() bool { return len(d.events(name, id)) > 0 })
	}
	return d.events(name, ids[len(ids)-1])[0]
}

// firstStarts waits until n handlers have started, and returns their messages' ids in that order.
func (d *driver) firstStarts(n int) (ids []string) {
	d.s.until("handlers to start", func() bool { return len(d.events("started", "")) >= n })
	for _, o := range d.events("started", "")[:n] {
		ids = append(ids, o.ID)
	}
	return ids
}

// send writes a command without waiting for its response. The queue and the codec have defaults.
func (d *driver) send(op string, fields ...obj) {
	command := merge(obj{"op": op, "queue": d.s.queue, "codec": "json"}, fields...)
	if d.s.defect.command != nil {
		d.s.defect.command(command)
	}
	d.commands++
	d.s.NoError(json.NewEncoder(d.stdin).Encode(command))
}

// response waits for the response to the last command.
func (d *driver) response() output {
	d.s.until("a response", func() bool { return len(d.events("", "")) >= d.commands })
	return d.events("", "")[d.commands-1]
}

func (d *driver) call(op string, fields ...obj) output {
	d.send(op, fields...)
	return d.response()
}

// ok runs a command that must succeed.
func (d *driver) ok(op string, fields ...obj) *result {
	o := d.call(op, fields...)
	d.s.NotNilf(o.OK, "%s failed: %+v", op, o.Error)
	return o.OK
}

// fails runs a command that must fail. If it succeeds, rule is the failure message.
func (d *driver) fails(rule, op string, fields ...obj) *sdkError {
	o := d.call(op, fields...)
	d.s.NotNil(o.Error, rule)
	return o.Error
}

// state returns a message's state without its times, which differ in every run.
func (d *driver) state(target obj) result {
	state := *d.ok("state", target)
	state.messageTimes = messageTimes{}
	return state
}

func workQueue(name string, concurrency int, options ...obj) obj {
	return merge(obj{"name": name, "codec": "json", "concurrency": concurrency}, options...)
}

// work starts a worker on the scenario's queue. By default its lease outlasts any delay.
func (d *driver) work(concurrency int, options ...obj) *driver {
	d.send("work", merge(obj{"queues": []obj{workQueue(d.s.queue, concurrency)}, "lease_ms": 90_000}, options...))
	return d
}

// signal sends signals to the driver's process group. The pauses keep the kernel from merging them.
func (d *driver) signal(names ...string) {
	if d.s.defect.signals != nil {
		d.s.defect.signals(names)
	}
	// kill fails if the driver has exited, which the scenario's assertions report better.
	_ = d.shell("for name in " + strings.Join(names, " ") + `; do kill -s "$name" -- "-$0"; sleep 0.05; done`).Run()
}

func (d *driver) terminate() {
	d.mayExit = true
	d.s.NoError(d.cmd.Process.Signal(syscall.SIGTERM))
}

func (d *driver) awaitExit() {
	d.s.until("the driver to exit", d.exited.Load)
	d.s.Contains([]int{0, 143}, d.cmd.ProcessState.ExitCode(), "the worker handles SIGTERM")
}
