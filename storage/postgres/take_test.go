package postgres_test

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// rowLockGrants are the additional privileges that docs/concepts/claim-forms.md lists.
const rowLockGrants = `
GRANT SELECT ON queuebox.queue, queuebox.ordering_key, queuebox.large_payload TO %;
GRANT SELECT, UPDATE ON queuebox.message TO %;`

// With the documented grants and default planner settings, take reads a bounded part of a backlog.
// It returns an id and a token that the API would accept.
//
// Rules: CF2
func TestTake_IsBoundedAndEncodesTheClaim(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "backlog")
	d.fill(t, q.ID, 20000, pendingShape)
	d.exec(t, "ANALYZE queuebox.message")
	conn, err := pgx.Connect(t.Context(), d.role(t, clientGrants+rowLockGrants))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	take := statement(t, d.store, q, storage.TransactionTake)

	var id, token string
	require.NoError(t, conn.QueryRow(t.Context(), take, "w", 1000).Scan(append([]any{&id, &token}, make([]any, 22)...)...))
	ref, err := wireid.ParseMessage(id)
	require.NoError(t, err)
	require.Equal(t, q.ID, ref.QueueID)
	_, err = wireid.ParseToken(token)
	require.NoError(t, err)

	p := &planner{conn: conn, statements: map[string]string{"take": take}}
	plan := p.explain(t, "take", "'w'", "1000")
	require.LessOrEqual(t, plan.buffers(), 300)
}

// Rules: CF2
func TestTake_PrefersPriorityAmongDueMessages(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "due")
	d.fill(t, q.ID, 300, "1, 0, now() - interval '1 hour', NULL, NULL, 0")
	d.fill(t, q.ID, 1, "1, 0, now(), NULL, NULL, 5")
	d.fill(t, q.ID, 1, "1, 0, now() + interval '1 hour', NULL, NULL, 9")
	d.exec(t, statement(t, d.store, q, storage.TransactionTake), "w", 1000)
	require.Equal(t, []string{"5"}, d.lines(t, "SELECT priority::text FROM queuebox.message WHERE state = 1"))
}

// A member needs a new admission for each delivery.
//
// Rules: CF2, G3
func TestTake_LeavesTheExpiredLeaseOfAMember(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	take := statement(t, d.store, q, storage.TransactionTake)
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, GroupKey: "g"}, {QueueID: q.ID}}})
	require.NoError(t, err)
	for range 2 {
		d.exec(t, take, "w", 600_000)
		d.exec(t, take, "w", 600_000)
		d.exec(t, "UPDATE queuebox.message SET lease_end = claim_time")
	}
	require.Equal(t, []string{"1", "2"}, d.lines(t, "SELECT attempt::text FROM queuebox.message ORDER BY group_key IS NULL"))
}
