// Package console tests the web console in Chromium. The tests are in console.test.js and run only
// with -console; see docs/internals/testing.md.
package console

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

var (
	enabled = flag.Bool("console", false, "run the browser tests, which download their npm dependencies")
	pattern = flag.String("console.run", ".", "regular expression that selects browser tests by name")
)

func TestMain(m *testing.M) { os.Exit(e2e.MainWithoutRace(m)) }

func TestConsole(t *testing.T) {
	if !*enabled {
		t.Skip("run make test SUITE=console")
	}
	node, npm := need.Program(t, "node"), need.Program(t, "npm")
	t.Setenv("QUEUEBOX_TEST_CHROMIUM", need.Program(t, "chromium"))
	t.Setenv("QUEUEBOX_TEST_SERVER_BIN", e2e.Binary(t))
	if os.Getenv(testdb.EnvPostgres) != "" {
		t.Setenv("QUEUEBOX_TEST_OUTAGE_DATABASE", testdb.Postgres(t))
	} else {
		t.Run("database outage", func(t *testing.T) { need.Missing(t, "postgres", "install PostgreSQL") })
	}
	for _, args := range [][]string{
		{npm, "ci", "--ignore-scripts", "--no-audit", "--no-fund"},
		{node, "--test-reporter=spec", "--test-name-pattern=" + *pattern, "console.test.js"},
	} {
		out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
		t.Logf("%s", out)
		require.NoError(t, err, args)
	}
}
