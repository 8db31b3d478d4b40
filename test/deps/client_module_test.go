package deps_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// A program that imports only the client must not inherit the server's dependencies.
func TestClient_OnlyProgramHasNoServerDependencies(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: go mod tidy may download the test dependencies of gRPC")
	}
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	dir := t.TempDir()
	program := "package main\n\nimport _ \"" + module + "/client/go\"\n\nfunc main() {}\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(program), 0o600))

	// Seeding go.sum avoids checksum database lookups. Tidy removes the unneeded entries.
	sums, err := os.ReadFile(filepath.Join(root, "go.sum"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.sum"), sums, 0o600))

	for _, args := range [][]string{
		{"mod", "init", "example.com/app"},
		{"mod", "edit", "-require", module + "/client/go@v0.1.0"},
		{"mod", "edit", "-replace", module + "/client/go=" + filepath.Join(root, "client/go")},
		{"mod", "edit", "-replace", module + "/gen=" + filepath.Join(root, "gen")},
		{"mod", "tidy"},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "go %v: %s", args, out)
	}

	sums, err = os.ReadFile(filepath.Join(dir, "go.sum"))
	require.NoError(t, err)
	require.Contains(t, string(sums), "google.golang.org/grpc")
	for _, name := range []string{"sqlite", "prometheus", "mysql", "mssql", "mongo", "Azure"} {
		require.NotContains(t, string(sums), name)
	}
}
