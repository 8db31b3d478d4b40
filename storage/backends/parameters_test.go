package backends_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

func TestParameters_AreObeyedOrRefused(t *testing.T) {
	const pg, ms = "postgres://u@db/q?", "sqlserver://u@db?database=q&"
	for raw, want := range map[string]string{
		pg + "search_path=staging":                                   "schema=NAME",
		pg + "schema=a&SEARCH_PATH=b":                                "schema=NAME",
		pg + "currentSchema=staging":                                 "schema=NAME",
		pg + "options=-csearch_path%3Dstaging":                       "schema=NAME",
		pg + "options=-c%20work_mem%3D1MB%20--search-path%3Dstaging": "schema=NAME",
		pg + "options=-c%20lock_timeout%3D9s":                        "sets lock_timeout itself",
		pg + "pool_max_conns=50":                                     "--max-conns",
		pg + "default_query_exec_mode=exec":                          "remove it",
		pg + "target_session_attrs=standby":                          "does not accept writes",
		pg + "schema=a&schema=b":                                     "more than once",
		pg + "schema=":                                               "invalid schema name",
		pg + "schema=Staging":                                        "invalid schema name",
		pg + "schema=" + strings.Repeat("a", 64):                     "invalid schema name",
		pg + "schema=public":                                         "reserved",
		ms + "schema=a'b":                                            "invalid schema name",
		ms + "schema=dbo":                                            "reserved",
		ms + "failoverport=1":                                        "failoverpartner",
		"mysql://u@db/q?schema=a":                                    "its own database",
		"sqlite://q.db?schema=a":                                     "its own file",
		"sqlite://q.db?synchronous=OFF&synchronous=FULL":             "more than once",
	} {
		t.Run(raw, func(t *testing.T) { assert.ErrorContains(t, backends.Check(raw), want) })
	}
	for _, raw := range []string{pg + "schema=a_1&search_path=a_1", pg + "options=-c%20work_mem%3D1MB", ms + "Schema=a"} {
		require.NoError(t, backends.Check(raw))
	}
	_, err := backends.Open(t.Context(), storage.Config{URL: "sqlite://" + t.TempDir() + "/q.db", ListenURL: pg})
	require.ErrorContains(t, err, "remove --listen-url")
}
