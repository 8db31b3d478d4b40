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

// engineFiles returns the layers of an engine's SQL.
func engineFiles(engine string) []fs.FS {
	own := os.DirFS(filepath.Join("..", "..", engine))
	if engine != "postgres" {
		return []fs.FS{os.DirFS("../sqlengine"), own}
	}
	return []fs.FS{own}
}

// TestGolden compares the rendered SQL with golden files, so that a diff shows every statement that
// a template change affects. The clock expressions are left as placeholders.
func TestGolden(t *testing.T) {
	for _, engine := range engines {
		t.Run(engine, func(t *testing.T) {
			statements, err := sqlfile.Load(map[string]any{"now": sqlfile.Text("<now>")}, engineFiles(engine)...)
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

func file(text string) fs.FS { return fstest.MapFS{"queries/feature.sql": {Data: []byte(text)}} }

func TestLoad(t *testing.T) {
	shared := file(`-- A header.

-- name: lock
-- {{ignored}}
SELECT {{pair "a" "b"}}, {{pair "c"}}{{hint}} WHERE state = {{state.settling}}
  -- indented
FOR UPDATE{{if ne . "wait"}} SKIP LOCKED{{end}}

-- name: lock_wait
{{template "lock" "wait"}}

-- name: clock
SELECT 1

-- part: pair left right
({{$left}}, {{or $right now}})

-- part: hint
WITH (HINT)
`)
	engine := file("-- name: clock\nSELECT {{now}}\n\n-- part: hint\n")
	got, err := sqlfile.Load(map[string]any{"now": sqlfile.Text("clock()")}, shared, engine)
	require.NoError(t, err)
	require.Equal(t, map[string]string{
		"lock":      "SELECT (a, b), (c, clock()) WHERE state = 3\nFOR UPDATE SKIP LOCKED",
		"lock_wait": "SELECT (a, b), (c, clock()) WHERE state = 3\nFOR UPDATE",
		"clock":     "SELECT clock()",
	}, got)
}

func TestSqlfile_StatementFragmentRewritesEveryStatement(t *testing.T) {
	got, err := sqlfile.Load(nil, file(`-- name: get
SELECT {{top 1}} id FROM app.message
{{top 1}}

-- part: top n

-- part: statement sql
{{replace "app[.]" "" $sql}};
`))
	require.NoError(t, err)
	require.Equal(t, map[string]string{"get": "SELECT id FROM message;"}, got)
}

func TestSqlfile_LoadRejectsUnknownAndRepeatedNames(t *testing.T) {
	for _, source := range []string{`{{wrong}}`, `{{template "wrong"}}`, `{{state.wrong}}`, `{{pick "wrong" "a" "b"}}`, "-- name: wrong\n-- name: wrong\n"} {
		_, err := sqlfile.Load(nil, file("-- name: broken\n"+source))
		require.ErrorContains(t, err, "feature.sql")
		require.ErrorContains(t, err, "wrong")
	}
}

func TestReplaceParameters(t *testing.T) {
	brackets := func(name string) string { return "<" + name + ">" }
	for text, want := range map[string]string{
		":a = :b_2 OR :a":         "<a> = <b_2> OR <a>",
		`':a' ":b" :c`:            `':a' ":b" <c>`,
		":a::text::xid8":          "<a>::text::xid8",
		"(:a::int[])[e.low:high]": "(<a>::int[])[e.low:high]",
		"x := 1 :":                "x := 1 :",
	} {
		got, err := sqlfile.ReplaceParameters(text, brackets)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	_, err := sqlfile.ReplaceParameters("':a", brackets)
	require.ErrorContains(t, err, "unterminated quote")
}
