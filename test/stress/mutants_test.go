package stress

import (
	"cmp"
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
)

var runMutants = flag.Bool("mutants", false, "run schedules on servers with planted bugs")

// An edit replaces text in a file. The path is relative to the repository root.
type edit struct{ path, from, to string }

const queryDir = "storage/postgres/queries/"

// cancelLookup precedes the condition on the create time in "cancel", but not in "revoke".
const cancelLookup = `m.lease_end, m.cancel_requested
    FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.position = :position::bigint AND `

// mutants lists deliberate bugs, one for each main guarantee. Each names the fault that must expose
// it.
var mutants = []struct {
	name  string
	want  Kind
	fault fault
	edits []edit
}{
	{"completion ignores lease expiry", StaleSettlement, networkCut, []edit{
		{queryDir + "settle.sql", "l.lease_end > c.now", "true"},
	}},
	{"claim ignores live leases", OverlappingLease, serverKill, []edit{
		{queryDir + "claim.sql", "m.lease_end <= clock_timestamp()", "true"},
	}},
	{"cancel matches only the position", WrongMessage, asyncPromotion, []edit{
		{queryDir + "operator.sql", cancelLookup + "m.create_time = :create_time::timestamptz", cancelLookup + ":create_time::timestamptz IS NOT NULL"},
	}},
	{"queue ids are cached counters", WrongQueue, physicalRestore, []edit{
		{queryDir + "queue.sql", ":queue_id::bigint, :queue_id", "(SELECT coalesce(max(queue_id), 0) + 1 FROM queuebox.queue), :queue_id::bigint"},
		{"server/internal/catalog/catalog.go", "catalogTTL = time.Second", "catalogTTL = time.Hour"},
	}},
	{"commits are not flushed", LostWrite, databaseKill, []edit{
		{"storage/postgres/session.go", "set_config('jit', 'off', false)", "set_config('jit', 'off', false), set_config('synchronous_commit', 'off', false)"},
		{"storage/postgres/checks.sql", "'full_page_writes', 'synchronous_commit')", "'full_page_writes')"},
	}},
	{"requests do not wait for committed transactions", OutOfOrder, serverKill, []edit{
		{"server/internal/broker/ingest.go", "b.ingestAll(ctx, storage.IncomingFilter{Keys: keys}, timeout)", "nil"},
	}},
	{"expired leases are not claimed again", NoProgress, serverKill, []edit{
		{queryDir + "claim.sql", "m.lease_end <= clock_timestamp()", "false"},
		{queryDir + "claim.sql", "m.lease_end <= statement_timestamp()", "false"},
	}},
	{"a batch counts dead members as completed", WrongCount, serverKill, []edit{
		{"storage/internal/core/batches.go", "member.outcome.Dead++", "member.outcome.Completed++"},
	}},
	{"a version leaves older dead letters", StaleVersion, serverKill, []edit{
		{queryDir + "replace.sql", `AND d.state = {{state.dead}} AND {{is_debounced "d"}}`, "AND false"},
	}},
	{"admission is not charged to the rate", RateExceeded, serverKill, []edit{
		{"storage/internal/core/admit.go", " - float64(max(p.gained, 0))", ""},
	}},
}

// writeOverlay applies edits to copies of their files and returns a file for "go build -overlay".
func writeOverlay(t *testing.T, edits []edit) string {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	for _, e := range edits {
		path, err := filepath.Abs("../../" + e.path)
		require.NoError(t, err)
		text, err := os.ReadFile(cmp.Or(replace[path], path)) // keep earlier edits of the same file
		require.NoError(t, err)
		require.Contains(t, string(text), e.from, "%s has changed; update the mutant", e.path)
		replace[path] = filepath.Join(dir, filepath.Base(path))
		require.NoError(t, os.WriteFile(replace[path], []byte(strings.ReplaceAll(string(text), e.from, e.to)), 0o600))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	path := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(path, overlay, 0o600))
	return path
}

// TestMutants checks that a run detects each planted bug. Without the -mutants flag, it only checks
// that the edits still apply.
func TestMutants(t *testing.T) {
	t.Parallel()
	var template databaseServer
	if *runMutants {
		template = newTemplate(t, e2e.EnginePostgres)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			overlay := writeOverlay(t, m.edits)
			if !*runMutants {
				return
			}
			// A single fault may miss the bug, so repeat it. The run stops when it detects the bug.
			s := newSchedule(*firstSeed, e2e.EnginePostgres, slices.Repeat([]fault{m.fault}, 20)...)
			if m.want == NoProgress {
				s.steps, s.timeout = s.steps[:1], 45*time.Second
			}
			s.stopAt, s.binary = m.want, filepath.Join(t.TempDir(), "queuebox-server")
			out, err := exec.CommandContext(t.Context(), "go", "build", "-overlay", overlay, "-ldflags=-s -w", "-o", s.binary, "../../cmd/queuebox-server").CombinedOutput()
			require.NoError(t, err, "%s", out)
			violations := newRun(t, s).executeOnCopy(template)
			i := slices.IndexFunc(violations, func(v Violation) bool { return v.Kind == m.want })
			if i < 0 {
				report(t, violations)
				t.Fatalf("the run did not report %q", m.want)
			}
			problem, _, _ := strings.Cut(violations[i].Detail, "\n")
			progress("Detected the planted bug %q as %s: %s", m.name, m.want, problem)
		})
	}
}
