package mssql_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mssql"
)

func TestD21_DiagnosisAndDryRunParse(t *testing.T) {
	queries, batches := mssql.DiagnosisSQL(t)
	require.Contains(t, strings.Join(queries, ""), "dead_retention_us", "the last maintenance query must run")
	require.Equal(t, "CREATE SCHEMA queuebox;", batches[1])
	require.Equal(t, "COMMIT;", batches[len(batches)-1])
	for _, text := range slices.Concat(queries, batches) {
		parseBatch(t, text)
	}
}
