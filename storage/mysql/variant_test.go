package mysql

import (
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlengine/enginetest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestVariant_HasTheSettingsOfSQLServer(t *testing.T) {
	variant := withSQLServerBranches(*engine(Config{}, "queuebox"))
	require.ElementsMatch(t, enginetest.SQLServerSettings(), enginetest.Settings(variant),
		"make withSQLServerBranches take the same branches as SQL Server")
}

// SQL Server's preflight runs the same exercise, so it must reach every statement that SQL Server has.
func TestVariant_RunsEveryStatementOfThePreflight(t *testing.T) {
	url := testdb.MySQL(t)
	_, _, err := Migrate(t.Context(), Config{URL: url})
	require.NoError(t, err)
	target, err := parseURL(url)
	require.NoError(t, err)
	db, err := target.pool(minPacket)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	sqlengine.ConfigurePool(db, 0, maxIdle)

	golden, err := os.ReadFile("../internal/sqlfile/testdata/mssql.golden")
	require.NoError(t, err)
	tsql := map[string]string{}
	for entry := range strings.SplitSeq(strings.TrimPrefix(string(golden), "== "), "\n== ") {
		name, text, _ := strings.Cut(entry, "\n")
		tsql[name] = text
	}

	ran, failures := enginetest.Exercise(t.Context(), enginetest.Database{
		Server: db, Client: db,
		Engine: func(seconds int) *sqlengine.Engine {
			clock := fmt.Sprintf("(%s + INTERVAL %d SECOND)", clockExpr, seconds)
			return checkLists(t, withSQLServerBranches(*engine(Config{TestClock: clock}, target.config.DBName)), tsql)
		},
		Enqueue: func(queue string, options map[string]any) (string, []any) {
			text, err := json.Marshal(options)
			require.NoError(t, err)
			return "CALL queuebox_enqueue(?, 'payload', ?, @reference)", []any{queue, string(text)}
		},
	})
	for _, f := range failures {
		t.Errorf("%s, after %s: %v", f.Scene, f.Statement, f.Err)
	}
	var missed []string
	for name := range tsql {
		if !ran[name] {
			missed = append(missed, name)
		}
	}
	assert.Empty(t, missed, "extend a scene of package enginetest")
}

var (
	openJSON   = regexp.MustCompile(`OPENJSON\(@(\w+)\) WITH \((.*?)\) AS `)
	jsonColumn = regexp.MustCompile(`(\w+) (\w+)\S* '\$\[(\d+)\]'`)
	// accepted matches the JSON values that OPENJSON converts to each type. MariaDB accepts any value.
	accepted = map[string]*regexp.Regexp{
		"bigint":           regexp.MustCompile(`^-?\d+$`),
		"int":              regexp.MustCompile(`^-?\d{1,10}$`),
		"bit":              regexp.MustCompile(`^(true|false|0|1)$`),
		"float":            regexp.MustCompile(`^-?\d`),
		"datetime2":        regexp.MustCompile(`^"\d{4}-`),
		"uniqueidentifier": regexp.MustCompile(`^"\w`),
		"nvarchar":         regexp.MustCompile(`^"`),
		"varbinary":        regexp.MustCompile(`^"`),
	}
)

// checkLists makes e compare the values in each JSON list with the types that the statement's T-SQL
// declares for them.
func checkLists(t *testing.T, e *sqlengine.Engine, tsql map[string]string) *sqlengine.Engine {
	t.Helper()
	texts, err := e.Render()
	require.NoError(t, err)
	names := map[string]string{}
	for name, text := range texts {
		names[text] = name
	}
	compile := e.Compile
	e.Compile = func(text string) (string, func([]sqlengine.Arg) []any, error) {
		compiled, bind, err := compile(text)
		lists := openJSON.FindAllStringSubmatch(tsql[names[text]], -1)
		return compiled, func(args []sqlengine.Arg) []any {
			for _, list := range lists {
				if i := slices.IndexFunc(args, func(a sqlengine.Arg) bool { return a.Name == list[1] }); i >= 0 {
					checkList(t, names[text], args[i].Value, list[2])
				}
			}
			return bind(args)
		}, err
	}
	return e
}

func checkList(t *testing.T, statement string, arg any, columns string) {
	t.Helper()
	value, err := driver.DefaultParameterConverter.ConvertValue(arg)
	require.NoError(t, err, statement)
	if value == nil {
		return
	}
	var rows [][]json.RawMessage
	require.NoError(t, json.Unmarshal(fmt.Appendf(nil, "%s", value), &rows), statement)
	for _, column := range jsonColumn.FindAllStringSubmatch(columns, -1) {
		i, _ := strconv.Atoi(column[3])
		for _, row := range rows {
			if i >= len(row) || string(row[i]) == "null" {
				continue
			}
			if pattern := accepted[column[2]]; pattern == nil || !pattern.Match(row[i]) {
				t.Errorf("%s: %s is not a value for %s", statement, row[i], column[0])
				break
			}
		}
	}
}
