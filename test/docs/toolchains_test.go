package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestInstallSDK_ChecksTheToolchainsVersions(t *testing.T) {
	need.Program(t, "bash")
	python := func(version, pip string) string {
		return `if [ "$1" = --version ]; then echo Python ` + version + "; else " + pip + "; fi"
	}
	const maven = `printf '\033[1mApache Maven 3.8.0\n'`
	for _, tc := range []struct {
		lang     string
		programs map[string]string
		refusal  string
	}{
		{"python", map[string]string{"python3": python("3.9.6", "echo 21.2.4")}, "Python 3.10 or later, but found 3.9.6"},
		{"python", map[string]string{"python3": python("3.10.0", "echo 22.0.2")}, "pip 22.3 or later, but found 22.0.2"},
		{"python", map[string]string{"python3": python("3.10.0", "echo line 99; exit 1")}, "pip 22.3 or later, but found none"},
		{"python", map[string]string{"python3": python("3.10.0", "echo 22.3")}, ""},
		{"typescript", map[string]string{"node": "echo v20.3.1", "npm": ""}, "Node.js 20.4 or later, but found 20.3.1"},
		{"typescript", map[string]string{"node": "echo v22.0.0", "npm": ""}, ""},
		{"java", map[string]string{"javac": "echo javac 1.8.0_402 >&2", "mvn": maven}, "JDK 17 or later, but found 1.8.0"},
		{"java", map[string]string{"javac": "echo javac 17", "mvn": "echo Apache Maven 3.6.3"}, "Maven 3.8 or later, but found 3.6.3"},
		{"java", map[string]string{"javac": "echo Picked up OPTIONS: -Xmx1g >&2; echo javac 25", "mvn": maven}, ""},
	} {
		bin := t.TempDir()
		for name, script := range tc.programs {
			require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
		}

		check := exec.CommandContext(t.Context(), filepath.Join(root, "scripts/install-sdk"), tc.lang)
		check.Env = append(os.Environ(), "PATH="+bin+string(os.PathListSeparator)+os.Getenv("PATH"))
		out, err := check.CombinedOutput()
		require.Equal(t, tc.refusal != "", err != nil, "%v: %s", tc.programs, out)
		require.Contains(t, string(out), tc.refusal)
	}
}
