package sqlengine

import (
	"context"
	"database/sql"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type failingQuerier struct{ Querier }

func (failingQuerier) QueryContext(context.Context, string, ...any) (*sql.Rows, error) {
	return nil, io.ErrUnexpectedEOF
}

// A failed id query must fail ListMessages instead of making the table appear empty.
func TestInspect_ListReportsFailedIDQuery(t *testing.T) {
	live := listSources(1<<storage.StatusReady, false)[0]
	store := &Store{statements: map[statement]compiled{live.ids: {bind: func([]Arg) []any { return nil }}}}
	c := &session{store: store, conn: poolConn{store, failingQuerier{}}}
	_, _, err := candidateFinder{store: store}.knownIDs(t.Context(), c, live, 1, &core.Window{Rows: 1})
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}
