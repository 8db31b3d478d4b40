package postgres_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// A locked ordering key delays only the settlement marks of its own messages (E12).
//
// Rules: E12
func TestApplyMarks_FinishSkipsLockedKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	enqueue(t, d.store, q.ID, 3, withKey("a", "b", ""))
	enqueue(t, d.store, q.ID, 1, withKey("a"))
	claimed := claim(t, d.store, q.ID, 10, time.Minute)
	require.Len(t, claimed, 3)
	d.exec(t, `WITH m AS (
			UPDATE queuebox.message SET state = 3, lease_end = 'infinity', outcome = 1, mark_action = 1, mark_dead_reason = 0, settle_time = now()
			WHERE state = 1 RETURNING queue_id, position)
		INSERT INTO queuebox.marked (queue_id, position) SELECT queue_id, position FROM m`)
	s := d.session(t)
	s.exec(t, "BEGIN")
	s.run(t, "lock_keys_by_name", []int64{q.ID}, []string{"a"})
	finished := func() (refs []storage.Ref) {
		r, err := d.store.(storage.ClientTx).ApplyMarks(context.WithoutCancel(t.Context()), storage.ApplyMarksParams{Limit: 100})
		require.NoError(t, err)
		for _, f := range r.Finished {
			refs = append(refs, f.Ref)
		}
		return refs
	}
	require.ElementsMatch(t, claimedRefs(claimed)[1:], finished())
	require.Empty(t, finished())
	s.exec(t, "COMMIT")
	require.Equal(t, claimedRefs(claimed)[:1], finished())
	require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 1, "the key's next message must be promoted")
}
