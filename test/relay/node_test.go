package relay

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

var npmInstall = sync.OnceValue(func() error {
	if out, err := exec.Command("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline").CombinedOutput(); err != nil {
		return fmt.Errorf("npm ci: %w: %s", err, out)
	}
	return nil
})

// installNodeModules installs the dependencies of package.json in node_modules, once for all tests.
func installNodeModules(t *testing.T) {
	t.Helper()
	need.Program(t, "npm")
	require.NoError(t, npmInstall())
}

// runNode runs Node.js with those dependencies and decodes the JSON that it prints into result.
func runNode(t *testing.T, result any, args ...string) {
	t.Helper()
	installNodeModules(t)
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), need.Program(t, "node"), args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	require.NoError(t, json.Unmarshal(out, result))
}
