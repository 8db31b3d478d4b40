package mssql_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each statement in queries/client must call one stored procedure with the right number of
// arguments (E12).
func TestE12ClientStatementsParse(t *testing.T) {
	migration, err := os.ReadFile("migrations/00001_schema.sql")
	require.NoError(t, err)
	names := statementNames(t, "queries/client")
	require.Len(t, names, 5)
	for _, name := range names {
		text := readFile(t, "client/"+name).text
		kinds := strings.Join(parseBatch(t, text).kinds(), " ")
		require.Contains(t, []string{"EXECUTE", "DECLAREVARIABLE EXECUTE"}, kinds, name)
		_, call, ok := strings.Cut(text, "EXEC ")
		require.True(t, ok)
		procedure, arguments, ok := strings.Cut(call, " ")
		require.True(t, ok)
		_, head, ok := strings.Cut(string(migration), "CREATE PROCEDURE "+procedure+"\n")
		require.True(t, ok, "%s calls %s", name, procedure)
		head, _, ok = strings.Cut(head, "\nAS\n")
		require.True(t, ok)
		require.Equal(t, strings.Count(head, "@"), strings.Count(arguments, ",")+1, "%s: arguments of %s", name, procedure)
	}
}
