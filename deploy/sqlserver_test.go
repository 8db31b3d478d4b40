package deploy_test

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// Without Docker, "make test SUITE=sqlserver" must use the given URL or fail. It must never skip.
func TestWithSQLServer_NeedsURLOrDocker(t *testing.T) {
	run := func(url string) (string, error) {
		cmd := exec.CommandContext(t.Context(), need.Program(t, "bash"), "../scripts/with-sqlserver", "echo", "tests ran")
		cmd.Env = []string{"PATH=" + t.TempDir(), testdb.EnvMSSQL + "=" + url}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	out, err := run("")
	require.Error(t, err)
	require.Contains(t, out, "set "+testdb.EnvMSSQL)
	require.NotContains(t, out, "tests ran")
	out, err = run("sqlserver://sa@db")
	require.NoError(t, err)
	require.Equal(t, "tests ran\n", out)
}
