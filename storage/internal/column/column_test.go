package column_test

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
)

func TestColumn_EmptyColumnsAreNullAndDoNotAllocate(t *testing.T) {
	var m storage.NewMessage
	require.Zero(t, column.Encode(&m))
	require.Zero(t, testing.AllocsPerRun(100, func() { _, _, _ = column.Encode(&m).Decode() }))
}

func TestStoredMetadata(t *testing.T) {
	for stored, want := range map[string]storage.Metadata{
		`{"traceparent":"p","tracestate":"s"}`: {"traceparent": "p", "tracestate": "s"},
		`not JSON`:                             nil,
	} {
		_, got, err := column.Encoded{Metadata: sql.NullString{String: stored, Valid: true}}.Decode()
		require.NoError(t, err, stored)
		require.Equal(t, want, got, stored)
	}
	_, got, err := column.Encoded{Metadata: sql.NullString{String: `{"from_a_newer_build":1,"tracestate":"s"}`, Valid: true}}.Decode()
	require.NoError(t, err)
	require.Equal(t, "s", got["tracestate"], "a value of another type must not hide the other entries")
}

func TestColumn_ContentListsAgree(t *testing.T) {
	var names []string
	for name := range (column.Encoded{}).Columns() {
		names = append(names, name)
	}
	require.Equal(t, column.Content, strings.Join(names, ", "))
	require.Len(t, column.Targets(&column.Encoded{}), len(names))
}
