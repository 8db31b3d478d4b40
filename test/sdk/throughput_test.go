//go:build linux

package sdk

import (
	"bufio"
	"bytes"
	"encoding/json"
	"flag"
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

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

var (
	drainMessages    = flag.Int("drain", 0, "messages that TestThroughput drains with each -driver in each round")
	drainRounds      = flag.Int("drain.rounds", 3, "rounds of TestThroughput")
	drainConcurrency = flag.Int("drain.concurrency", 100, "concurrent handlers in TestThroughput")
	drainPrefetch    = flag.String("drain.prefetch", "0", "comma-separated prefetch values that TestThroughput compares")
	drainJob         = flag.Duration("drain.job", 0, "how long each handler sleeps in TestThroughput")
)

// TestThroughput measures how fast each driver drains a backlog with a handler that at most sleeps.
func TestThroughput(t *testing.T) {
	if *drainMessages == 0 {
		t.Skip("a benchmark; set -drain and -driver")
	}
	var workers []drainer
	for _, path := range splitList(*driverFlag) {
		for _, text := range splitList(*drainPrefetch) {
			prefetch, err := strconv.Atoi(text)
			require.NoError(t, err, "-drain.prefetch")
			workers = append(workers, drainer{path, prefetch})
		}
	}
	require.NotEmpty(t, workers, "set -driver")

	payload := "1"
	if *drainJob > 0 {
		payload = fmt.Sprintf(`[{"do":"sleep","ms":%d}]`, drainJob.Milliseconds())
	}
	server := startServerOn(t, e2e.Postgres(t).URL, "--log-level=error")
	api := dial(t, server.address)
	for round := 1; round <= *drainRounds; round++ {
		for i, w := range workers {
			queue := fmt.Sprintf("drain-%d-%d", round, i)
			request := &pb.EnqueueRequest{Queue: queue, Payload: []byte(payload), ContentType: "application/json"}
			for left := *drainMessages; left > 0; left -= 1000 {
				_, err := api.BatchEnqueue(t.Context(), &pb.BatchEnqueueRequest{Requests: slices.Repeat([]*pb.EnqueueRequest{request}, min(left, 1000))})
				require.NoError(t, err)
			}
			rate, quarter, end := drain(t, w, server.address, queue)
			t.Logf("round %d: %6.0f messages/s, RSS %4d MiB at a quarter and %4d MiB at the end: %s, prefetch %d",
				round, rate, quarter>>20, end>>20, w.path, w.prefetch)
		}
		slices.Reverse(workers) // the tables grow, which would favor the first driver
	}
}

// drainer is a driver with a prefetch.
type drainer struct {
	path     string
	prefetch int
}

// drain returns the messages per second after the first, and the driver's RSS in bytes.
func drain(t *testing.T, w drainer, address, queue string) (rate float64, quarter, end int) {
	t.Helper()
	var commands, log bytes.Buffer
	for _, command := range []obj{
		{"op": "connect", "address": address},
		{"op": "work", "queues": []obj{workQueue(queue, *drainConcurrency, obj{"echo": *drainJob == 0, "prefetch": w.prefetch})}},
	} {
		require.NoError(t, json.NewEncoder(&commands).Encode(merge(command, obj{"queue": queue, "codec": "json"})))
	}
	cmd := exec.CommandContext(t.Context(), w.path)
	cmd.Env, cmd.Stderr, cmd.SysProcAttr = cleanEnvironment(), &log, newProcessGroup()
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = commands.WriteTo(stdin)
	require.NoError(t, err)

	var start time.Time
	finished := 0
	for lines := bufio.NewScanner(stdout); finished < *drainMessages && lines.Scan(); {
		if !bytes.Contains(lines.Bytes(), []byte(`"finished"`)) {
			continue
		}
		switch finished++; finished {
		case 1:
			start = time.Now()
		case *drainMessages / 4:
			quarter = groupRSS(cmd.Process.Pid)
		}
	}
	rate = float64(finished-1) / time.Since(start).Seconds()
	end = groupRSS(cmd.Process.Pid)
	_ = cmd.Process.Signal(syscall.SIGTERM)
	_ = cmd.Wait()
	require.Equal(t, *drainMessages, finished, "%s exited early:\n%s", w.path, &log)
	return rate, quarter, end
}

// groupRSS sums the resident memory of a process group, in bytes.
func groupRSS(group int) (total int) {
	paths, _ := filepath.Glob("/proc/[0-9]*/statm")
	for _, path := range paths {
		pid, _ := strconv.Atoi(strings.Split(path, "/")[2])
		if id, err := syscall.Getpgid(pid); err == nil && id == group {
			text, _ := os.ReadFile(path) // The process may have exited.
			var size, resident int
			_, _ = fmt.Sscan(string(text), &size, &resident)
			total += resident * os.Getpagesize()
		}
	}
	return total
}
