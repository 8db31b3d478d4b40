package deploy_test

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// requireQuiet runs a linter in the repository's root. Warnings fail the test too.
func requireQuiet(t *testing.T, program string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), need.Program(t, program), args...)
	cmd.Dir = ".."
	out, err := cmd.CombinedOutput()
	require.Empty(t, string(out))
	require.NoError(t, err)
}

// The linters that actionlint can call are disabled, so that the result does not depend on which
// of them are installed.
func TestLint_WorkflowPassesActionlint(t *testing.T) {
	requireQuiet(t, "actionlint", "-shellcheck=", "-pyflakes=", ".github/workflows/ci.yml", ".github/workflows/vulncheck.yml")
}

// Each profile must be valid on its own: a service cannot depend on one that its profile omits.
func TestLint_ComposeAcceptsEveryProfile(t *testing.T) {
	var c compose
	decode(t, &c, "docker-compose.yml")
	profiles := map[string]bool{}
	for _, s := range c.Services {
		for _, profile := range s.Profiles {
			profiles[profile] = true
		}
	}
	require.NotEmpty(t, profiles)
	requireQuiet(t, "docker-compose", "-f", "docker-compose.yml", "config", "--quiet")
	for profile := range profiles {
		requireQuiet(t, "docker-compose", "-f", "docker-compose.yml", "-f", "deploy/compose-database-ports.yml", "--profile", profile, "config", "--quiet")
	}
}
