package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// A user who has only the release files follows the installation guide and then the README.
func TestRelease_ReadmeFromReleaseFiles(t *testing.T) {
	need.Slow(t, "builds a release with every SDK")
	for _, tool := range []string{"goreleaser", "syft", "git", "make", "python3", "npm", "mvn"} {
		need.Program(t, tool)
	}
	dir := t.TempDir()
	command(t, root, "bash", "-euo", "pipefail", "-c", `
		mkdir "$0/source"
		git -c safe.directory='*' ls-files -z | tar --null -T - -cf - | tar -xf - -C "$0/source"
		cd "$0/source"
		export GIT_CONFIG_GLOBAL=/dev/null
		git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm test
		make release PLATFORMS=host VERSION=v1.2.3
		mv dist .. && cd .. && rm -rf source`, dir)
	dir = filepath.Join(dir, "dist")

	const guide = "docs/guides/install.md"
	local := strings.NewReplacer("~/.m2", "m2", "linux_amd64", runtime.GOOS+"_"+runtime.GOARCH)
	out := command(t, dir, "bash", "-ec", local.Replace(snippets(t, guide, "release"))+`
		python -c 'from queuebox import Client'
		node -e 'require("@queuebox/client").Client.name'
		test -s m2/repository/dev/queuebox/queuebox-spring-boot-starter/*/*-javadoc.jar
		`+snippets(t, guide, "go-module"))
	require.Contains(t, out, "queuebox-server v1.2.3 (")
	for _, file := range []string{guide, "docs/README.md", "client/java/README.md", "deploy/helm/queuebox/templates/deployment.yaml"} {
		require.FileExists(t, filepath.Join(dir, "queuebox", file))
	}

	binary, module := filepath.Join(dir, "queuebox", "queuebox-server"), filepath.Join(dir, "hello")
	for _, engine := range []string{e2e.EngineSQLite, e2e.EnginePostgres} {
		t.Run(engine, func(t *testing.T) {
			db, address := e2e.EngineNamed(engine).NewDatabase(t), e2e.FreeAddr(t)
			command(t, dir, binary, "migrate", "--storage", db.URL)
			admin, err := start(t, binary, address, "serve", "--storage", db.URL, "--listen", address, "--http-listen=off", "--metrics-listen=off")
			require.NoError(t, err)
			command(t, dir, binary, "enqueue", "mail", "--payload=hello", "--server", address)

			source := strings.ReplaceAll(snippets(t, "README.md", "go"), defaultAddress, address)
			require.NoError(t, os.WriteFile(filepath.Join(module, "worker.go"), []byte(source), 0o600))
			command(t, module, "go", "build", "worker.go")
			worker, log := exec.CommandContext(t.Context(), filepath.Join(module, "worker")), &syncBuffer{}
			worker.Stderr = log
			require.NoError(t, worker.Start())
			t.Cleanup(func() { _ = worker.Wait() })
			awaitCompleted(t, admin, log)
			require.Contains(t, command(t, dir, binary, "messages", "list", "mail", "--server", address), " completed ")
		})
	}
}
