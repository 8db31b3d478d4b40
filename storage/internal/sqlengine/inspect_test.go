package sqlengine

import (
	"context"
	"database/sql"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

type failingQuerier struct{ Querier }

func (failingQuerier) QueryContext(context.Context, string, ...any) (*sql.Rows, error) {
	return nil, io.ErrUnexpectedEOF
}

// A failed id query must fail ListMessages instead of making the table appear empty.
func TestListReportsFailedIDQuery(t *testing.T) {
	p := storage.ListMessagesParams{Limit: 1}
	live := listSources(p)[0]
	store := &Store{statements: map[statement]compiled{live.ids: {bind: func([]Arg) []any { return nil }}}}
	_, err := (&session{store, poolConn{store, failingQuerier{}}}).listTable(t.Context(), live, p, nil)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}
