package need_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// recorder is a testing.TB that panics with "fail" or "skip" instead of ending the test.
type recorder struct{ testing.TB }

func (recorder) Fatalf(string, ...any) { panic("fail") }
func (recorder) Skipf(string, ...any)  { panic("skip") }

func TestNeed_MissingProgramFailsOnlyIfRequired(t *testing.T) {
	need.Slow(t, "need.Program skips under -short")
	t.Setenv(need.EnvMissing, "")
	for required, want := range map[string]string{
		"":                "skip",
		"postgres":        "skip",
		"all,-absent":     "skip",
		"postgres,absent": "fail",
		"all,-mssql":      "fail",
	} {
		t.Setenv(need.EnvRequire, required)
		require.PanicsWithValue(t, want, func() { need.Program(recorder{t}, "absent") }, required)
	}
}

func TestNeed_SkipForAMissingComponentIsNoted(t *testing.T) {
	name := filepath.Join(t.TempDir(), "missing")
	t.Setenv(need.EnvMissing, name)
	t.Setenv(need.EnvRequire, "")
	for _, component := range []string{"kafka", "mongodb"} {
		require.PanicsWithValue(t, "skip", func() { need.Missing(recorder{t}, component, "install it") })
	}
	noted, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Equal(t, "kafka\nmongodb\n", string(noted))
}

func TestNeed_EngineSkipsOnlyIfOthersAreListed(t *testing.T) {
	t.Setenv(need.EnvRequire, "all")
	t.Setenv(need.EnvEngines, "sqlite,mysql")
	require.PanicsWithValue(t, "skip", func() { need.Engine(recorder{t}, "postgres") })
	require.NotPanics(t, func() { need.Engine(recorder{t}, "mysql") })
	t.Setenv(need.EnvEngines, "")
	require.NotPanics(t, func() { need.Engine(recorder{t}, "postgres") })
}

func TestNeed_NameWithoutItsSuffixFails(t *testing.T) {
	require.PanicsWithValue(t, "fail", func() { need.NoRace(recorder{t}, "") })
	require.PanicsWithValue(t, "fail", func() { need.FullSize(recorder{t}, "") })
}
