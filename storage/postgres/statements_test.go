package postgres

import (
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

func renderedStatements(t *testing.T) map[string]string {
	t.Helper()
	rendered, err := sqlfile.Load(nil, queryFiles)
	require.NoError(t, err)
	return rendered
}

func TestStatements_EveryStatementIsUsed(t *testing.T) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	used := map[string]bool{}
	use := regexp.MustCompile(`\.sql\.([A-Z]\w*)`)
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, match := range use.FindAllSubmatch(source, -1) {
			used[string(match[1])] = true
		}
	}
	var defined []string
	for field := range reflect.TypeFor[statements]().Fields() {
		if field.IsExported() {
			defined = append(defined, field.Name)
		}
	}
	require.ElementsMatch(t, defined, slices.Collect(maps.Keys(used)))
}

func TestStatements_HaveNoNumberedParameters(t *testing.T) {
	for name, text := range renderedStatements(t) {
		require.NotRegexp(t, `\$\d`, text, name)
	}
}

func TestStatements_LoadingRejectsWrongNames(t *testing.T) {
	for want, change := range map[string]func(map[string]string){
		"no statement for statements.ClaimReady":  func(all map[string]string) { delete(all, "claim_ready") },
		"statement extra has no field":            func(all map[string]string) { all["extra"] = "SELECT 1" },
		"has no field for :queue":                 func(all map[string]string) { all["key_pending"] = "SELECT :queue_id, :name, :queue" },
		"no parameter for postgres.refArgs.Queue": func(all map[string]string) { all["explain"] = "SELECT :position" },
	} {
		rendered := renderedStatements(t)
		change(rendered)
		_, err := compileStatements(rendered)
		require.ErrorContains(t, err, want)
	}
}

func TestStatements_ParametersFollowTheirNames(t *testing.T) {
	var st statement[messageGetArgs, none]
	_, err := st.load("example", "SELECT :with_payload, :queue_id::bigint, :position, :queue_id")
	require.NoError(t, err)
	run := st.exec(messageGetArgs{refArgs: refArgs{QueueID: 7, Position: 8}, WithPayload: true})
	require.Equal(t, "SELECT $3, $1::bigint, $2, $1", run.sql)
	require.Equal(t, []any{int64(7), int64(8), true}, run.args)
}

func TestStatements_BindingDoesNotAllocateForEachArgument(t *testing.T) {
	all, err := loadStatements(sqlfile.DefaultSchema, "")
	require.NoError(t, err)
	args := claimArgs{QueueID: 1 << 40, WorkerIDs: []string{"w"}, Highest: []int32{1}, DueFrom: time.Unix(1, 0)}
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { all.Claim.exec(args) }), 2.0)
}

func TestStatements_ColumnsFollowTheirNames(t *testing.T) {
	result := func(names ...string) (fields []pgconn.FieldDescription) {
		for _, name := range names {
			fields = append(fields, pgconn.FieldDescription{Name: name})
		}
		return fields
	}
	var st statement[none, countRow]
	_, err := st.load("example", "")
	require.NoError(t, err)
	columns, err := st.findColumns(result("count", "unread", "now"))
	require.NoError(t, err)
	require.Equal(t, []int{2, 0}, columns)
	_, err = st.findColumns(result("now"))
	require.ErrorContains(t, err, "0 columns for field Count")
	_, err = st.findColumns(result("now", "count", "now"))
	require.ErrorContains(t, err, "2 columns for field Now")

	var single statement[none, time.Time]
	_, err = single.load("example", "")
	require.NoError(t, err)
	_, err = single.findColumns(result("now", "count"))
	require.ErrorContains(t, err, "returns 2 columns, want 1")
}
