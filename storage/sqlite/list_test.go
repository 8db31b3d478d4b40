package sqlite

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

func TestList_KeepsValuesAndIsReleased(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	args := []sqlengine.Arg{{Name: "list", Value: sqlengine.List{
		{int64(-1), storage.StateDead, true},
		{"a\x00\xff", "", []byte(nil)},
		{nil},
	}}}
	text, bind, err := sqlengine.Positional("SELECT typeof(c0) || ' ' || hex(c0), quote(c1), quote(c2) FROM list(:list)")
	require.NoError(t, err)
	s.queries["test"] = sqlengine.Statement{Text: text, Bind: bind}
	var got [][3]string
	var handle any
	err = s.read(t.Context(), "test", func(c *session) error {
		conn := &engineConn{s: s, c: c}
		return conn.run("test", args, func(text string, bound []any) error {
			handle = bound[0]
			return c.each(t.Context(), text, bound, func(r *row) error {
				var columns [3]string
				err := r.Scan(&columns[0], &columns[1], &columns[2])
				got = append(got, columns)
				return err
			})
		})
	})
	require.NoError(t, err)
	require.Equal(t, [][3]string{
		{"integer 2D31", "4", "1"},
		{"text 6100FF", "''", "X''"},
		{"null ", "NULL", "NULL"},
	}, got)
	_, kept := lists.byHandle.Load(handle)
	require.False(t, kept)
}

func TestList_ReadersCannotWrite(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	err := s.read(t.Context(), "test", func(c *session) error { return c.control(t.Context(), "DELETE FROM queue") })
	require.ErrorContains(t, err, "readonly")
}
