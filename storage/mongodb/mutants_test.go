package mongodb

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/fencetest"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// A mutation weakens each match of a pattern in the Go source. In the replacement, MUTATED is true
// if the process runs the mutant for that match.
type mutation struct{ name, pattern, replacement string }

// TestFenceMutants_Torture checks that a test fails if any token or lease check is weakened. The checks are
// Go code here, so it builds a test binary in which a variable selects the check to weaken.
func TestFenceMutants_Torture(t *testing.T) {
	need.FullSize(t, "tests the conformance suite")
	if os.Getenv(fencetest.EnvMutant) != "" {
		storagetest.RunFences(t, storagetest.Backend{New: newInstance})
		return
	}
	testdb.MongoDB(t) // run only together with the other MongoDB tests
	t.Run("store", func(t *testing.T) {
		requireKilled(t, ".", ".", []string{"-test.run=^TestFenceMutants_Torture$|^TestTransactions$/S13_lease_ends_while"},
			// Writes skip a message that fails the check. Reads use it without negation.
			mutation{"token", `!m\.claimedWith\(([\w.\[\]]+)\)`, `!(m.claimedWith($1) || MUTATED && m != nil && m.State == storage.StateProcessing)`},
			mutation{"lease", `t\.fence\(m\)`, `(MUTATED || $0)`},
			mutation{"lease_inclusive", `m\.LeaseEnd\.After\(now\)`, `($0 || MUTATED && m.LeaseEnd.Equal(now))`},
			mutation{"second_clock", `t\.store\.setNow\(\)`, `map[bool]bson.D{false: $0, true: doc("$$inc", doc("locks", 1))}[MUTATED]`},
			mutation{"second_lease", `t\.checkFences\(\)`, `map[bool][]mongo.WriteModel{false: $0}[MUTATED]`},
			mutation{"second_lease_inclusive", `("\$gte"), leaseEnd`, `map[bool]string{false: $1, true: "$$gt"}[MUTATED], leaseEnd`},
		)
	})
	// The database's own clock decides here, so no test can make a lease end exactly now.
	t.Run("mongotx", func(t *testing.T) {
		requireKilled(t, "../../client/go/mongotx", "../../test/client/mongotx", []string{"-test.run=TestTransactions/lost_claim"},
			mutation{"token", `"token": (token\[:16\])`, `"token": map[bool]any{false: $1, true: bson.M{"$$exists": true}}[MUTATED]`},
			mutation{"lease", `m\.LeaseEnd\.After\(m\.Mark\.Time\)`, `(MUTATED || $0)`},
		)
	})
}

// requireKilled applies the mutations to the package in dir and builds the tests in testDir. With
// args, those must pass without a mutant and fail with each.
func requireKilled(t *testing.T, dir, testDir string, args []string, mutations ...mutation) {
	t.Helper()
	dir, err := filepath.Abs(dir)
	require.NoError(t, err)
	sources := map[string]string{filepath.Join(dir, "mutant.go"): fmt.Sprintf(
		"package %s\nimport \"os\"\nvar mutant = os.Getenv(%q)\n", filepath.Base(dir), fencetest.EnvMutant)}
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	for _, path := range paths {
		if !strings.HasSuffix(path, "_test.go") {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			sources[path] = string(text)
		}
	}
	var mutants []string
	for _, m := range mutations {
		pattern, before := regexp.MustCompile(m.pattern), len(mutants)
		for _, path := range paths {
			n := 0
			if text, ok := sources[path]; ok {
				sources[path] = pattern.ReplaceAllStringFunc(text, func(match string) string {
					n++
					name := fmt.Sprint(filepath.Base(path), "/", m.name, "_", n)
					mutants = append(mutants, name)
					return pattern.ReplaceAllString(match, strings.ReplaceAll(m.replacement, "MUTATED", fmt.Sprintf("mutant == %q", name)))
				})
			}
		}
		require.Greater(t, len(mutants), before, "the source has changed; update the pattern %s", m.pattern)
	}

	temp, replace := t.TempDir(), map[string]string{}
	for path, text := range sources {
		replace[path] = filepath.Join(temp, filepath.Base(path))
		require.NoError(t, os.WriteFile(replace[path], []byte(text), 0o600))
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	overlay, binary := filepath.Join(temp, "overlay.json"), filepath.Join(temp, "mutants.test")
	require.NoError(t, os.WriteFile(overlay, text, 0o600))
	out, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", binary, testDir).CombinedOutput()
	require.NoError(t, err, "%s", out)

	control := exec.CommandContext(t.Context(), binary, args...)
	control.Env = append(os.Environ(), fencetest.EnvMutant+"=none")
	out, err = control.CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, name := range mutants {
		t.Run(name, func(t *testing.T) { fencetest.RequireKilled(t, name, binary, append(args, "-test.failfast")...) })
	}
}
