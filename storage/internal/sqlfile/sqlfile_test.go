package sqlfile_test

import (
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

var update = flag.Bool("update", false, "rewrite the golden files in testdata")

var engines = []string{"postgres", "sqlite", "mysql", "mssql"}

func engineFiles(engine string) fs.FS { return os.DirFS(filepath.Join("..", "..", engine)) }

// TestGolden compares the rendered SQL with golden files, so that a diff shows every statement that
// a template change affects. The clock expressions are left as placeholders.
func TestGolden(t *testing.T) {
	for _, engine := range engines {
		t.Run(engine, func(t *testing.T) {
			statements, err := sqlfile.Load(engineFiles(engine), map[string]string{"now": "<now>", "client_now": "<client_now>"})
			require.NoError(t, err)
			var got strings.Builder
			for _, name := range slices.Sorted(maps.Keys(statements)) {
				fmt.Fprintf(&got, "== %s\n%s\n", name, statements[name])
			}
			path := filepath.Join("testdata", engine+".golden")
			if *update {
				require.NoError(t, os.WriteFile(path, []byte(got.String()), 0o600))
			}
			want, err := os.ReadFile(path)
			require.NoError(t, err)
			if string(want) != got.String() {
				t.Errorf("rendered SQL differs from %s; run 'go test ./storage/internal/sqlfile -update' and review the diff", path)
			}
		})
	}
}

func TestEveryFileHasAHeader(t *testing.T) {
	for _, engine := range engines {
		files := engineFiles(engine)
		require.NoError(t, fs.WalkDir(files, "queries", func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			data, err := fs.ReadFile(files, path)
			require.True(t, strings.HasPrefix(string(data), "-- "), "%s/%s has no header comment", engine, path)
			return err
		}))
	}
}

func TestLoad(t *testing.T) {
	got, err := sqlfile.Load(fstest.MapFS{
		"queries/lock.sql":        {Data: []byte("-- {{ignored}}\nSELECT {{outer}}\n  -- indented\nFOR UPDATE{{if ne . \"wait\"}} SKIP LOCKED{{end}}\n")},
		"queries/sub/wait.sql":    {Data: []byte(`{{template "lock" "wait"}}`)},
		"queries/parts/outer.sql": {Data: []byte("-- header\n1, {{inner}}\n")},
		"queries/parts/inner.sql": {Data: []byte("{{now}}")},
	}, map[string]string{"now": "clock()"})
	require.NoError(t, err)
	require.Equal(t, map[string]string{
		"lock":     "SELECT 1, clock()\nFOR UPDATE SKIP LOCKED",
		"sub/wait": "SELECT 1, clock()\nFOR UPDATE",
	}, got)
}

func TestLoadRejectsUnknownNames(t *testing.T) {
	for _, source := range []string{`{{missing}}`, `{{template "missing"}}`} {
		_, err := sqlfile.Load(fstest.MapFS{"queries/broken.sql": {Data: []byte(source)}}, nil)
		require.ErrorContains(t, err, "broken.sql")
		require.ErrorContains(t, err, "missing")
	}
}
