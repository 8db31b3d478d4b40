package mssql_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/mssql"
)

func TestDoctor_DiagnosisAndDryRunParse(t *testing.T) {
	queries, batches := mssql.DiagnosisSQL(t)
	require.Contains(t, strings.Join(queries, ""), "dead_retention_us", "the last maintenance query must run")
	require.Equal(t, "CREATE SCHEMA queuebox;", batches[1])
	require.Equal(t, "COMMIT;", batches[len(batches)-1])
	for _, text := range slices.Concat(queries, batches) {
		parseBatch(t, text)
	}
}

// The counter check builds its repairs with CONCAT, so the test above sees them only as strings.
func TestDoctor_CounterRepairsParse(t *testing.T) {
	text := sqlfile.Check(os.DirFS("."), "counters")
	calls := regexp.MustCompile(`(?s)CONCAT\(\s*N'(.*?;)'\)`).FindAllStringSubmatch(text, -1)
	require.Len(t, calls, 2)
	evaluate := strings.NewReplacer("', u.id + 1000000, N'", "7", "''', u.name, N'''", "'queuebox.marked'", "', N'", "")
	for _, call := range calls {
		parseBatch(t, evaluate.Replace(strings.Join(strings.Fields(call[1]), " ")))
	}
}
