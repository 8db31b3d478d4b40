package mysql_test

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mysql"
)

// JSON_TABLE text columns must declare a character set, because the database default may not cover
// Unicode. CHAR and LONGTEXT columns are exempt because they hold only hexadecimal or base64 data.
//
// Rules: E11
func TestLint_JSONColumnsDeclareCharacterSet(t *testing.T) {
	bare := regexp.MustCompile(`(?i)\b(VARCHAR\(\d+\)|MEDIUMTEXT|TINYTEXT|TEXT)\s+PATH`)
	require.True(t, bare.MatchString("name VARCHAR(255) PATH '$[1]'"))
	names, err := mysql.Statements()
	require.NoError(t, err)
	for _, name := range names {
		text, err := mysql.Statement(name)
		require.NoError(t, err)
		require.Empty(t, bare.FindString(text), name)
	}
}

// Statements must not use NOW() or its synonyms, which do not advance during a lock wait (S13).
//
// Rules: S13
func TestLint_StatementsAvoidNow(t *testing.T) {
	still := regexp.MustCompile(`(?i)\bnow\s*\(|\b(current_timestamp|utc_timestamp|localtime|localtimestamp)\b`)
	require.True(t, still.MatchString("lease_end > NOW(6)"))
	names, err := mysql.Statements()
	require.NoError(t, err)
	for _, name := range names {
		text, err := mysql.Statement(name)
		require.NoError(t, err)
		require.Empty(t, still.FindString(text), name)
	}
}
