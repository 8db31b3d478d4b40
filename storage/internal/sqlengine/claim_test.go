package sqlengine

import (
	"database/sql"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
)

// The segments cover the whole ready set, except for the rows that precede each priority's scan
// cursor.
func TestClaim_SegmentsFollowScanCursors(t *testing.T) {
	const first, last = math.MinInt32 - 1, math.MaxInt32 + 1
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	cursor := func(priority int32, ready time.Time) storage.ScanCursor {
		return storage.ScanCursor{Priority: priority, ReadyTime: ready}
	}
	require.Equal(t, []segment{{first, earliest, last}}, segments(nil))
	require.Equal(t, []segment{{first, earliest, -1}, {0, at, last}}, segments([]storage.ScanCursor{cursor(0, at)}))
	require.Equal(
		t, []segment{{first, earliest, -6}, {-5, at, 0}, {1, at, last}},
		segments([]storage.ScanCursor{cursor(-1, at), cursor(5, at)}), "higher priorities come first",
	)
	require.Equal(
		t, []segment{{first, earliest, -6}, {-5, at, last}},
		segments([]storage.ScanCursor{cursor(5, at.Add(time.Second)), cursor(5, at)}), "the earlier cursor of a priority wins",
	)
	require.Equal(
		t, []segment{{first, earliest, math.MinInt32}, {-math.MaxInt32, at, math.MaxInt32}, {math.MaxInt32 + 1, at, last}},
		segments([]storage.ScanCursor{cursor(math.MaxInt32, at), cursor(math.MinInt32, at)}), "extreme priorities",
	)
}

// An INSERT is limited by rows and bytes but always includes at least one row.
//
// Rules: E9
func TestClaim_InsertLimits(t *testing.T) {
	rows := func(n, payload, attributes int) []MessageRow {
		all := make([]MessageRow, n)
		for i := range all {
			all[i].Payload, all[i].Attributes.String = make([]byte, payload), string(make([]byte, attributes))
		}
		return all
	}
	require.Equal(t, 1, rowsPerInsert(rows(1, 0, 0)))
	require.Equal(t, maxInsertRows, rowsPerInsert(rows(maxInsertRows, 10, 10)))
	require.Equal(t, maxInsertRows, rowsPerInsert(rows(maxInsertRows+1, 10, 10)))
	require.Equal(t, 1, rowsPerInsert(rows(1, 40<<20, 0)), "a single row always fits")
	require.Equal(t, 1, rowsPerInsert(rows(2, 0, maxInsertBytes)))
	require.Equal(t, 2, rowsPerInsert(rows(3, maxInsertBytes/2, 0)), "the limit is inclusive")

	isSingleInsert := func(messages []storage.NewMessage, encoded []column.Encoded) bool {
		return (&batch{messages: messages, encoded: encoded}).isSingleInsert()
	}
	require.True(t, isSingleInsert([]storage.NewMessage{{IdempotencyKey: "x"}}, make([]column.Encoded, 1)))
	require.False(t, isSingleInsert([]storage.NewMessage{{IdempotencyKey: "x"}, {}}, make([]column.Encoded, 2)))
	require.False(t, isSingleInsert([]storage.NewMessage{{IdempotencyKey: "x", Payload: make([]byte, maxInsertBytes+1)}}, make([]column.Encoded, 1)))
	require.False(t, isSingleInsert([]storage.NewMessage{{OrderingKey: "x"}}, make([]column.Encoded, 1)))
	require.True(t, isSingleInsert(make([]storage.NewMessage, 2), make([]column.Encoded, 2)))
	require.False(t, isSingleInsert(make([]storage.NewMessage, 2), []column.Encoded{{Attributes: sql.NullString{String: string(make([]byte, maxInsertBytes))}}, {Metadata: sql.NullString{String: "x"}}}), "two INSERTs need a transaction")
}

// A claim may poll each priority with a statement of its own. If another claim moves a due message
// to a priority that was already polled, the cursors must still stop at that message (C9).
//
// Rules: C9
func TestClaim_FirstDueSurvivesLaterPolls(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	first := now.Add(-time.Hour)
	k := claimer{res: storage.ClaimResult{Now: now}}
	k.noteDelayed(sql.NullTime{Time: first, Valid: true})
	k.noteDelayed(sql.NullTime{Time: now, Valid: true})
	require.Equal(t, first, k.res.FirstDue)
}
