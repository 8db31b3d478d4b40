package bench

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
)

// million is the number of dead messages in BenchmarkOperator.
const million = 1_000_000

// BenchmarkOperator runs CLI commands against a queue with a million dead messages. client-MB is
// the command's peak memory, and server-MB is the server's memory afterward.
func BenchmarkOperator(b *testing.B) {
	for _, engine := range []string{e2e.EngineSQLite, e2e.EnginePostgres} {
		b.Run("engine="+engine, func(all *testing.B) {
			var server *e2e.Server // set up on first use, because filling the database is slow
			for _, c := range []struct {
				name  string
				args  []string
				lines int    // expected number of output lines
				want  string // expected substring of the output
			}{
				{"list", []string{"messages", "list", queueName, "--state=dead", "--all", "-o", "json"}, million, `"connection refused"`},
				{"list-filtered", []string{"messages", "list", queueName, "--all", "-o", "json", "--error-contains=refused"}, million, `"connection refused"`},
				{"stats", []string{"queues", "stats", queueName, "-o", "json"}, 1, `"deadCount":"1000000"`},
				{"redrive-dry-run", []string{"redrive", queueName, "--error-contains=refused", "--dry-run"}, 1, "1,000,000 messages"},
				{"purge-dry-run", []string{"purge", queueName, "--state=dead", "--dry-run"}, 1, "1,000,000 messages"},
				{"redrive-100k", []string{"redrive", queueName, "--error-contains=refused", "--max=100000"}, 1, "100,000 messages"},
				{"purge-100k", []string{"purge", queueName, "--state=pending", "--max=100000", "--yes"}, 1, "100,000 messages"},
			} {
				all.Run("command="+c.name, func(b *testing.B) {
					if server == nil {
						d := newFixture(all, engine)
						insertDead(all, d)
						server = d.db.Start(all)
					}
					command := runCommand(b, server, c.args)
					if command.lines != c.lines || !bytes.Contains(command.tail, []byte(c.want)) {
						b.Fatalf("%d lines, at the end %q", command.lines, command.tail)
					}
					b.ReportMetric(command.took.Seconds(), "s")
					b.ReportMetric(float64(command.memory)/1e6, "client-MB")
					if rss, ok := server.Metric(b, "process_resident_memory_bytes"); ok {
						b.ReportMetric(rss/1e6, "server-MB")
					}
					b.ReportMetric(0, "ns/op")
				})
			}
		})
	}
}

// insertDead inserts a million dead messages directly.
func insertDead(b *testing.B, d *fixture) {
	b.Helper()
	d.enqueue(b, 1, storage.NewMessage{})
	d.claim(b, nil)
	columns := `queue_id, create_time, ready_time, token, priority, attempt, max_attempts, payload_bytes, content_type, payload`
	if d.db.Name == e2e.EngineSQLite {
		columns += `, worker_id, reason_code, idempotency_key, ordering_key`
		d.exec(b, `INSERT INTO dead (id, finish_time, state, action, dead_reason, wire_bytes, last_error, `+columns+`)
			SELECT 10 + 2 * n, finish_time, 4, 3, 1, 300, 'connection refused', `+columns+` FROM (SELECT * FROM completed LIMIT 1),
			(WITH RECURSIVE g (n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM g WHERE n < 1000000) SELECT n FROM g)`)
		return
	}
	d.exec(b, `INSERT INTO queuebox.dead (position, finish_time, state, action, dead_reason, wire_bytes, last_error, `+columns+`)
		SELECT 10 + 2 * g, finish_time, 4, 3, 1, 300, 'connection refused', `+columns+`
		FROM (SELECT * FROM queuebox.completed LIMIT 1) c, generate_series(1, 1000000) g`)
	d.exec(b, `VACUUM ANALYZE`)
}

// commandResult records a command's line count, last output and resource usage.
type commandResult struct {
	lines  int
	tail   []byte
	took   time.Duration
	memory int64 // peak RSS in bytes, or 0 if unavailable
}

func (o *commandResult) Write(p []byte) (int, error) {
	o.lines += bytes.Count(p, []byte{'\n'})
	o.tail = append(o.tail, p...)
	if over := len(o.tail) - 2000; over > 0 {
		o.tail = o.tail[:copy(o.tail, o.tail[over:])]
	}
	return len(p), nil
}

func runCommand(b *testing.B, server *e2e.Server, args []string) *commandResult {
	b.Helper()
	o, stderr := &commandResult{}, &commandResult{}
	cmd := exec.CommandContext(b.Context(), e2e.Binary(b), args...)
	cmd.Env = append(cmd.Environ(), "QUEUEBOX_SERVER="+server.Addr)
	cmd.Stdout, cmd.Stderr = o, stderr
	start := time.Now()
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case err := <-ended:
			o.took = time.Since(start)
			if err != nil {
				b.Fatalf("%v: %v\n%s", args, err, stderr.tail)
			}
			return o
		case <-time.After(20 * time.Millisecond):
			o.memory = max(o.memory, peakRSS(cmd.Process.Pid))
		}
	}
}

// peakRSS returns a process's peak resident memory from /proc, or 0 if unavailable. The rusage
// returned by wait(2) is unsuitable because it includes the parent's memory at fork.
func peakRSS(pid int) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	kib, _ := strconv.ParseInt(strings.Fields(rest + " 0")[0], 10, 64)
	return kib * 1024
}
