package mysql_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mysql"
)

// joinedTable captures the table name of a JOIN and its FORCE INDEX hint, if any.
var joinedTable = regexp.MustCompile(`(?i)\b(?:STRAIGHT_JOIN|JOIN)\s+([a-z_]+)\s+(?:AS\s+)?[a-z]+(\s+FORCE INDEX)?`)

// namedTable is like joinedTable for any reference to a table. It does not require an alias.
var namedTable = regexp.MustCompile(`\b(?:FROM|JOIN|STRAIGHT_JOIN|UPDATE)\s+([a-z_]+)(?:\s+AS\s+[a-z]+)?(\s+FORCE INDEX)?`)

// Locking statements must force an index on every large table they join. When a table is nearly
// empty the optimizer prefers a scan, which locks or waits for unrelated rows. EXPLAIN cannot rule
// this out, because statistics keep changing.
func TestForceIndex_LockingStatementsForceIndexes(t *testing.T) {
	names, err := mysql.Statements()
	require.NoError(t, err)
	seen := 0
	for _, name := range names {
		text, err := mysql.Statement(name)
		require.NoError(t, err)
		if strings.HasPrefix(strings.ToUpper(text), "SELECT") && !strings.Contains(text, "FOR UPDATE") {
			continue
		}
		for _, found := range joinedTable.FindAllStringSubmatch(text, -1) {
			if slices.Contains(largeTables, found[1]) {
				seen++
				require.NotEmpty(t, found[2], "%s: %s", name, found[0])
			}
		}
	}
	require.Greater(t, seen, 20)
}

// A routine runs at the application's isolation level, where a scan also locks the gaps between
// rows. At SERIALIZABLE, even a plain SELECT locks.
//
// Rules: E12
func TestForceIndex_RoutinesForceIndexes(t *testing.T) {
	schema, err := os.ReadFile("migrations/00001_schema.sql")
	require.NoError(t, err)
	routines := strings.Split(string(schema), "\nCREATE PROCEDURE ")[1:]

	seen := 0
	for _, routine := range routines {
		name, body, _ := strings.Cut(routine, "(")
		for _, found := range namedTable.FindAllStringSubmatch(body, -1) {
			if slices.Contains(largeTables, found[1]) {
				seen++
				assert.NotEmpty(t, found[2], "%s: %s", name, found[0])
			}
		}
	}
	require.Greater(t, seen, 10)
}
