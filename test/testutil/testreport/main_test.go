package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReport feeds the report with real "go test -json" output.
func TestReport(t *testing.T) {
	for name, tc := range map[string]struct {
		body, want string
		ok         bool
	}{
		"pass": {``, `(?m)^ok  \tsample`, true},
		"skips are grouped": {
			`for _, why := range []string{"slow: a", "slow: b", "needs x"} {
				t.Run("", func(t *testing.T) { t.Log("quiet"); t.Skip(why) })
			}`, `1  needs x \(sample\)\s+2  slow: run make test-all`, true,
		},
		"failure":            {`t.Error("wrong")`, `Failures.*\n  sample TestB\n.*wrong`, false},
		"panic in goroutine": {`go panic("boom"); select {}`, `(?s)Failures.*TestB.*panic: boom`, false},
		"build error":        {`missing()`, `(?s)undefined: missing.*FAIL\tsample`, false},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "go", "test", "-json", "-vet=off")
			cmd.Dir = t.TempDir()
			for file, text := range map[string]string{
				"go.mod": "module sample\ngo 1.26\n",
				"a_test.go": `package sample; import "testing"
					func TestA(t *testing.T) { t.Log("quiet") }
					func TestB(t *testing.T) {` + tc.body + `}`,
			} {
				require.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, file), []byte(text), 0o600))
			}
			events, _ := cmd.CombinedOutput()
			var out strings.Builder
			require.Equal(t, tc.ok, run(bytes.NewReader(events), &out, options{}))
			require.Regexp(t, tc.want, out.String())
			require.NotContains(t, out.String(), "quiet")
		})
	}
	require.False(t, run(strings.NewReader(""), t.Output(), options{}), "a run without tests must fail")
}

func TestTestreport_BriefReportEndsWithACountAndTheVerdict(t *testing.T) {
	const events = `{"Action":"pass","Package":"p","Test":"A"}
{"Action":"pass","Package":"p","Test":"B"}
{"Action":"skip","Package":"p","Test":"C"}
{"Action":"skip","Package":"p","Test":"D"}
`
	brief := options{brief: true, omitted: 3}
	var out strings.Builder
	require.True(t, run(strings.NewReader(events), &out, brief))
	require.Equal(t, "\nLeft to other suites (see make suites): 2 tests and 3 packages\n2 tests passed\n", out.String())

	out.Reset()
	require.False(t, run(strings.NewReader(events+`{"Action":"fail","Package":"p"}`), &out, brief))
	require.NotContains(t, out.String(), "passed")
}

func TestTestreport_ProgressNamesEachTestAsItEnds(t *testing.T) {
	const events = `{"Time":"2026-01-01T00:00:00Z","Action":"run","Package":"p","Test":"A"}
{"Time":"2026-01-01T00:00:01Z","Action":"run","Package":"p","Test":"A/parallel"}
{"Time":"2026-01-01T00:00:01Z","Action":"run","Package":"p","Test":"A/absent"}
{"Time":"2026-01-01T00:00:01Z","Action":"skip","Package":"p","Test":"A/absent"}
{"Time":"2026-01-01T00:00:05Z","Action":"cont","Package":"p","Test":"A/parallel"}
{"Time":"2026-01-01T00:00:07.5Z","Action":"pass","Package":"p","Test":"A/parallel"}
{"Time":"2026-01-01T00:00:08Z","Action":"fail","Package":"p","Test":"A"}
`
	const progress = `skip     0.0s  A/absent
pass     2.5s  A/parallel
fail     8.0s  A
`
	var plain, out strings.Builder
	require.False(t, run(strings.NewReader(events), &plain, options{}))
	require.False(t, run(strings.NewReader(events), &out, options{progress: true}))
	require.Equal(t, progress+plain.String(), out.String())
}
