package cost

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/queuebox/queuebox/bench/internal/cputime"
	"github.com/queuebox/queuebox/internal/gctune"
	"github.com/queuebox/queuebox/server"
)

// Environment variables and roles that configure a child process.
const (
	roleVariable  = "QUEUEBOX_TEST_COST_ROLE"
	pauseVariable = "QUEUEBOX_TEST_COST_PAUSE"
	// plainVariable names the environment variable that disables garbage collector tuning.
	plainVariable = "QUEUEBOX_TEST_COST_PLAIN"
	// profilesVariable names the environment variable that selects a directory for the server's
	// pprof profiles.
	profilesVariable = "QUEUEBOX_TEST_COST_PROFILES"
	roleServer       = "server"
	roleEcho         = "echo"
)

// addresses holds a child process's listen addresses, which it prints as JSON on its first line of
// output.
type addresses struct{ GRPC, Control string }

// usage is a child process's resource usage.
type usage struct {
	CPU     time.Duration // user plus system time
	Mallocs uint64
	Bytes   uint64 // cumulative allocation
	RSS     int64  // bytes
	Stacks  uint64
	Heap    uint64 // heap bytes in use
}

// waiters returns the value of the server's queuebox_waiting_claims gauge.
func (p *process) waiters(tb testing.TB) int {
	tb.Helper()
	var n int
	for line := range strings.Lines(string(p.get(tb, "/metrics"))) {
		if rest, ok := strings.CutPrefix(line, "queuebox_waiting_claims "); ok {
			_, _ = fmt.Sscan(rest, &n)
		}
	}
	return n
}

// child is the main function of a child process. It returns when standard input is closed.
func child(role string) int {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return printError(err)
	}
	control, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return printError(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	failed := make(chan error, 2)
	mux := controls()
	switch role {
	case roleServer:
		pause, _ := time.ParseDuration(os.Getenv(pauseVariable))
		cfg := server.DefaultConfig()
		cfg.Store = newMemory(pause)
		cfg.DrainTimeout = time.Second
		if os.Getenv(plainVariable) == "" {
			gctune.Tune(gctune.Headroom)
		}
		gctune.SetGRPCBufferPool()
		s, err := server.New(cfg)
		if err != nil {
			return printError(err)
		}
		mux.Handle("/metrics", s.HTTP())
		go func() { failed <- s.Serve(ctx, lis) }()
	case roleEcho:
		s := grpc.NewServer()
		s.RegisterService(&echoService, nil)
		go func() { failed <- s.Serve(lis) }()
	}
	go func() { failed <- http.Serve(control, mux) }()
	out, _ := json.Marshal(addresses{GRPC: lis.Addr().String(), Control: control.Addr().String()})
	fmt.Println(string(out))
	ended := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(ended)
	}()
	select {
	case <-ended:
		return 0
	case err := <-failed:
		return printError(err)
	}
}

func printError(err error) int {
	_, _ = fmt.Fprintln(os.Stderr, err)
	return 1
}

// controls serves the process's resource usage and profiles over HTTP.
func controls() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("/usage", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("gc") {
			runtime.GC()
		}
		var u usage
		u.CPU = cputime.Self()
		var ms runtime.MemStats
		runtime.ReadMemStats(&ms)
		u.Mallocs, u.Bytes, u.Stacks, u.Heap = ms.Mallocs, ms.TotalAlloc, ms.StackInuse, ms.HeapInuse
		if statm, err := os.ReadFile("/proc/self/statm"); err == nil {
			var size, resident int64
			_, _ = fmt.Sscan(string(statm), &size, &resident)
			u.RSS = resident * int64(os.Getpagesize())
		}
		_ = json.NewEncoder(w).Encode(u)
	})
	mux.HandleFunc("/contention", func(http.ResponseWriter, *http.Request) {
		runtime.SetMutexProfileFraction(10)
		runtime.SetBlockProfileRate(10_000)
	})
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	return mux
}

// echoService returns each request unchanged.
var echoService = grpc.ServiceDesc{
	ServiceName: "cost.Echo",
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{{
		MethodName: "Echo",
		Handler: func(_ any, _ context.Context, dec func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			in := new(wrapperspb.BytesValue)
			err := dec(in)
			return in, err
		},
	}},
}

// process is a running child process.
type process struct {
	addresses
}

// start runs the test binary as a child process that serves QueueBox or the echo service, depending
// on role. The child exits when the test ends.
func start(tb testing.TB, role string, pause time.Duration) *process {
	tb.Helper()
	self, err := os.Executable()
	require.NoError(tb, err)
	cmd := exec.CommandContext(context.WithoutCancel(tb.Context()), self, "-test.run=^$")
	cmd.Env = append(os.Environ(), roleVariable+"="+role, pauseVariable+"="+pause.String())
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(tb, err)
	out, err := cmd.StdoutPipe()
	require.NoError(tb, err)
	require.NoError(tb, cmd.Start())
	tb.Cleanup(func() {
		_ = in.Close()
		_ = cmd.Wait()
	})
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(tb, err)
	p := &process{}
	require.NoError(tb, json.Unmarshal([]byte(line), &p.addresses))
	return p
}

// usage returns the child's resource usage, after a garbage collection if gc is set.
func (p *process) usage(tb testing.TB, gc bool) usage {
	tb.Helper()
	path := "/usage"
	if gc {
		path += "?gc"
	}
	var u usage
	require.NoError(tb, json.Unmarshal(p.get(tb, path), &u))
	return u
}

func (p *process) get(tb testing.TB, path string) []byte {
	tb.Helper()
	body, err := p.fetch(context.WithoutCancel(tb.Context()), path)
	require.NoError(tb, err)
	return body
}

func (p *process) fetch(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.Control+path, http.NoBody)
	if err != nil {
		return nil, err
	}
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	return io.ReadAll(resp.Body)
}

// profile calls load. If QUEUEBOX_TEST_COST_PROFILES is set, it also profiles the child process
// during that call and saves the profiles.
func (p *process) profile(tb testing.TB, name string, load func()) {
	tb.Helper()
	dir := os.Getenv(profilesVariable)
	if dir == "" {
		load()
		return
	}
	name = strings.NewReplacer("/", "-", "=", "-").Replace(name)
	p.get(tb, "/contention")
	done := make(chan struct{})
	var taken []byte
	var err error
	go func() {
		defer close(done)
		taken, err = p.fetch(context.WithoutCancel(tb.Context()), "/debug/pprof/profile?seconds=8")
	}()
	load()
	<-done
	require.NoError(tb, err)
	require.NoError(tb, os.WriteFile(dir+"/"+name+".cpu", taken, 0o600))
	for _, kind := range []string{"allocs", "mutex", "block"} {
		require.NoError(tb, os.WriteFile(dir+"/"+name+"."+kind, p.get(tb, "/debug/pprof/"+kind), 0o600))
	}
}

// heap saves the child process's heap profile if QUEUEBOX_TEST_COST_PROFILES is set.
func (p *process) heap(tb testing.TB, name string) {
	tb.Helper()
	if dir := os.Getenv(profilesVariable); dir != "" {
		require.NoError(tb, os.WriteFile(dir+"/"+name+".heap", p.get(tb, "/debug/pprof/heap?gc=1"), 0o600))
	}
}
