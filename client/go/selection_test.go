package queuebox

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Rules: K22
func TestSelection_AZeroValueNeverWidensIt(t *testing.T) {
	q := NewQueue[string](nil, "q") // a request would panic
	dead := Select().Statuses(StatusDead)
	var (
		noIDs        []string
		noAttributes map[string]string
	)

	count, err := q.Purge(t.Context(), dead.IDs(noIDs...))
	require.NoError(t, err)
	require.Zero(t, count)

	for _, test := range []struct {
		queue     *Queue[string]
		selection Selection
		field     string
	}{
		{q, Selection{}, "statuses"},
		{q, dead.IDs("1").Attributes(noAttributes), "attributes"},
		{q, Select().Statuses("").All(), "statuses"},
		{NewTask[string](q, ""), dead.All(), "task"},
	} {
		_, err := test.queue.Purge(t.Context(), test.selection)
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, test.field, e.Field())
	}
}
