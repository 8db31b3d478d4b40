package deploy_test

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// shell runs a bash script in dir and returns its output.
func shell(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), need.Program(t, "bash"), append([]string{"-euo", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, out)
	return string(out)
}

func TestRelease_IsReproducible(t *testing.T) {
	need.Slow(t, "builds two releases")
	for _, tool := range []string{"goreleaser", "syft", "git", "make", "sha256sum", "python3"} {
		need.Program(t, tool)
	}
	// The first repository has no tag or remote. Its clone has other paths, file modes and times.
	dir := t.TempDir()
	shell(t, "..", `
		mkdir "$1/first"
		git -c safe.directory='*' ls-files -z | tar --null -T - -cf - | tar -xf - -C "$1/first"
		cd "$1/first"
		export GIT_CONFIG_GLOBAL=/dev/null
		git init -q
		git add .
		git -c user.name=test -c user.email=test@example.com commit -qm test
		make release PLATFORMS=host SDKS=go,python
		umask 077
		git clone -q . ../second
		TZ=JST-9 make -C ../second release PLATFORMS=host SDKS=go,python
		diff -rq dist ../second/dist`, dir)

	dist := filepath.Join(dir, "first", "dist")
	require.Regexp(t, `^\S+\.whl: OK\n(\S+\.tar\.gz: OK\n){3}\S+\.cdx\.json: OK\n$`, shell(t, dist, "sha256sum --check checksums.txt"))
	require.Regexp(t, `^queuebox-server [0-9a-f]{12} `, shell(t, dist, "tar -xzf queuebox_*.tar.gz; ./queuebox-server version"))
	sbom := []byte(shell(t, dist, "cat *.cdx.json"))
	var parsed struct{ Components []struct{ Name string } }
	require.NoError(t, json.Unmarshal(sbom, &parsed))
	require.Contains(t, parsed.Components, struct{ Name string }{"google.golang.org/grpc"})

	binary, err := os.ReadFile(filepath.Join(dist, "queuebox-server"))
	require.NoError(t, err)
	for _, path := range []string{dir, shell(t, dir, `printf %s "$(go env GOMODCACHE)"`)} {
		require.False(t, bytes.Contains(binary, []byte(path)) || bytes.Contains(sbom, []byte(path)), "the release contains %s", path)
	}
}

func TestRelease_NamesAMissingTool(t *testing.T) {
	out := shell(t, "..", `! PATH=$1 "$BASH" scripts/release v1 all`, t.TempDir())
	require.Contains(t, out, "goreleaser is not on PATH. Install")
}

// Go ignores a dependency's replace directives, so each module must require a version of the others
// that has a tag.
func TestVersionsAgree(t *testing.T) {
	versions := func(file, pattern string) (found []string) {
		text, err := os.ReadFile(filepath.Join("..", file))
		require.NoError(t, err)
		for _, match := range regexp.MustCompile(pattern+`(\d+\.\d+\.\d+)`).FindAllSubmatch(text, -1) {
			found = append(found, string(match[1]))
		}
		require.NotEmpty(t, found, "%s has no version", file)
		return found
	}
	const module, artifact = `queuebox/queuebox\S* v`, `<artifactId>queuebox-\S+\s+<version>`
	want := versions("CHANGELOG.md", `## \[`)[0]
	for file, pattern := range map[string]string{
		"go.mod":                  module,
		"client/go/go.mod":        module,
		"client/go/gormtx/go.mod": module,
		"client/go/options.go":    `queuebox-go/`,

		"client/python/pyproject.toml":             `\nversion = "`,
		"client/python/src/queuebox/_transport.py": `VERSION = "`,

		"client/typescript/package.json":      `"version": "`,
		"client/typescript/src/connection.ts": `queuebox-typescript/`,

		"client/java/pom.xml":                                  artifact,
		"client/java-spring/pom.xml":                           artifact,
		"client/java/src/main/java/dev/queuebox/Channels.java": `queuebox-java/`,

		"deploy/helm/queuebox/Chart.yaml": `\nversion: `,
		"docs/guides/install.md":          `(?:@v|queuebox[a-z-]*-)`,
		"docs/tutorials/java.md":          artifact,
		"docs/frameworks/spring.md":       artifact,
	} {
		for _, got := range versions(file, pattern) {
			assert.Equal(t, want, got, "the version in %s differs from the changelog's", file)
		}
	}
}
