package mssql_test

import (
	"os"
	"strings"
	"testing"

	"github.com/sqlc-dev/teesql/ast"
	"github.com/stretchr/testify/require"
)

// Every documentation block marked <!-- tsql --> must parse as T-SQL.
func TestDocumentedTSQLParses(t *testing.T) {
	var kinds []string
	for _, page := range []string{"reference/sqlserver.md", "reference/sql.md"} {
		text, err := os.ReadFile("../../docs/" + page)
		require.NoError(t, err)
		for _, m := range tsqlBlock.FindAllStringSubmatch(string(text), -1) {
			tr := parseBatch(t, m[1])
			require.Len(t, tr.statements, strings.Count(m[1], ";"), "%s: parsed statement count differs from the text:\n%s", page, m[1])
			kinds = append(kinds, tr.kinds()...)
			require.Len(t, all[*ast.ExecuteStatement](tr.statements), strings.Count(m[1], "EXEC "), "%s: a stray word was parsed as a call", page)
			require.Empty(t, callProblems(tr, readSchema(t)), page)
		}
	}
	for _, kind := range []string{"CREATELOGIN", "CREATEUSER", "GRANT", "DENY", "ALTERDATABASESET"} {
		require.Contains(t, kinds, kind)
	}
}
