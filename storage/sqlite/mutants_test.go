package sqlite_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/fencetest"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestFenceMutants_Torture(t *testing.T) {
	const trigger = "queuebox_mark_insert"
	fencetest.SQL(t, func(t *testing.T, rewrite fencetest.Rewrite) {
		t.Helper()
		storagetest.RunFences(t, storagetest.Backend{New: func(t *testing.T, clock bool) *storagetest.Instance {
			t.Helper()
			in := newInstance(t, clock)
			in.Store.(*sqlite.Store).RewriteStatements(rewrite)
			s := in.ClientTx.Begin(t, "")
			rows, err := s.Query("SELECT sql FROM sqlite_schema WHERE name = ?", trigger)
			require.NoError(t, err)
			require.NoError(t, s.Rollback())
			in.ClientTx.Exec(t, "DROP TRIGGER "+trigger+"; "+rewrite(trigger, rows[0][0]))
			return in
		}})
	}, fencetest.SQLEngineGuards("86400000000")...)
}

// keyMutant is a bug in the product. In its replacement, MUTATED is true while it is the bug under test.
type keyMutant struct {
	name string
	// path is relative to storage/internal. Each file has at most one mutant.
	path, from, to string
	// report is a regular expression for the model's names of the rules that the bug breaks.
	report string
}

// TestKeyMutants_Torture checks that the random model of groups, batches and debounce finds a bug in each. At
// the normal size, it only checks that the bugs can still be planted.
func TestKeyMutants_Torture(t *testing.T) {
	mutants := []keyMutant{{
		name:   "redriven member still counts as dead",
		path:   "core/batches.go",
		from:   "member.outcome.Dead--",
		to:     "if !MUTATED { member.outcome.Dead-- }",
		report: "counts do not add up",
	}, {
		// The group counts too few admitted members, so it admits too many, and a pause misses some.
		name:   "member without a slot frees one",
		path:   "core/admit.go",
		from:   "if freed {",
		to:     "if freed || MUTATED {",
		report: "limit exceeded|delivered while its group was paused",
	}, {
		name:   "dead version is not replaced",
		path:   "sqlengine/replace.go",
		from:   "if err := c.supersedeDead(",
		to:     "if MUTATED { clear(dead) }; if err := c.supersedeDead(",
		report: "an older version follows a newer one",
	}}
	overlay := plant(t, mutants)
	if !need.Size(false, true) {
		return
	}
	binary := filepath.Join(t.TempDir(), "mutants.test")
	out, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", binary, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)

	const model = "-test.run=^TestSuite$/ClientTx/settable_clock/combined/model"
	out, err = exec.CommandContext(t.Context(), binary, model).CombinedOutput()
	require.NoError(t, err, "without a mutant: %s", out)
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			// A run has a time limit, within which a slow machine may not reach the bug.
			out := fencetest.RequireKilled(t, m.name, binary, model, "-test.count=20", "-test.failfast", "-rapid.nofailfile", "-rapid.shrinktime=1ms")
			require.Regexp(t, m.report, out)
		})
	}
}

// plant returns a file for "go build -overlay" that adds all mutants to the product.
func plant(t *testing.T, mutants []keyMutant) string {
	t.Helper()
	dir := t.TempDir()
	replace := map[string]string{}
	for _, m := range mutants {
		path, err := filepath.Abs(filepath.Join("../internal", m.path))
		require.NoError(t, err)
		source, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, 1, strings.Count(string(source), m.from), "%s has changed; update the mutant", m.path)
		mutated := fmt.Sprintf("(mutantOS.Getenv(%q) == %q)", fencetest.EnvMutant, m.name)
		text := strings.Replace(string(source), m.from, strings.ReplaceAll(m.to, "MUTATED", mutated), 1)
		text = strings.Replace(text, "import (", `import (mutantOS "os"`, 1)
		replace[path] = filepath.Join(dir, filepath.Base(path))
		require.NoError(t, os.WriteFile(replace[path], []byte(text), 0o600))
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	overlay := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(overlay, text, 0o600))
	return overlay
}
