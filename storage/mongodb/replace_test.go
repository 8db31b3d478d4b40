package mongodb

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// An application's transaction holds the running version while the newer one arrives.
//
// Rules: DB4
func TestReplace_NewerVersionWaitsForALockedOne(t *testing.T) {
	t.Parallel()
	db := newDatabase(t)
	q := newQueue(t, db.open(t, nil), "q")
	version := storage.NewMessage{OrderingKey: "k", ReplacePending: true}
	q.enqueue(t, 1, version)
	old := q.claim(t, 1, time.Hour)[0].Message.Ref
	ctx, end := db.begin(t)
	now := time.Now()
	db.update(ctx, t, old, doc("$set", doc(
		"state", storage.StateSettling, "task", taskFinish, "at", now, "mark", mark{Action: storage.ActionDeadLetter, Time: now})))
	q.enqueue(t, 1, version)
	end(true)

	_, err := q.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	newer := q.claim(t, 1, time.Hour)[0].Message.Ref
	m, err := q.GetMessage(t.Context(), old, false)
	require.NoError(t, err)
	require.Equal(t, storage.StateCancelled, m.State)
	require.Equal(t, newer, m.Flow.ReplacedBy)
}

// Rules: DB5
func TestReplace_ManyRefusedVersionsAreSupersededInPages(t *testing.T) {
	t.Parallel()
	db := newDatabase(t)
	q := newQueue(t, db.open(t, nil), "q")
	o := outbox{Store: q.Store, db: db, name: "q"}
	refuse := func(n int) {
		rows := make([]any, n)
		for i := range rows {
			rows[i] = doc("queue", o.name, "task", taskRefused, "refusal", "too large", "wasRefused", true, "at", timestampOf(0),
				"reference", "old", "orderingKey", "k", "flow", storage.Flow{ReplacePending: true}.Encode())
		}
		_, err := db.collection.InsertMany(t.Context(), rows)
		require.NoError(t, err)
	}
	refuse(core.MaxReplaced + 1)
	q.enqueue(t, 1, storage.NewMessage{OrderingKey: "k", ReplacePending: true})
	require.Len(t, o.list(t, storage.IncomingFilter{Refused: true}), 1)
	refuse(1)
	newest := o.list(t, storage.IncomingFilter{Refused: true})[1:]
	q.requireSweepReleases(t)
	require.Equal(t, newest, o.list(t, storage.IncomingFilter{Refused: true}))
}

// The retry comes after the enqueue's request has looked for waiting messages of its key.
//
// Rules: DB5
func TestReplace_RetriedVersionDoesNotReplaceANewerOne(t *testing.T) {
	t.Parallel()
	db := newDatabase(t)
	q := newQueue(t, db.open(t, nil), "q")
	o := outbox{Store: q.Store, db: db, name: "q"}
	o.insert(t.Context(), t, "k", "far too large", "flow", storage.Flow{ReplacePending: true}.Encode())
	require.Equal(t, 1, o.ingest(t, o.params()).Refused)
	_, err := o.ResolveRefused(t.Context(), storage.RefusedParams{Rows: storage.IncomingFilter{Queue: o.name, Refused: true, Limit: 10}})
	require.NoError(t, err)
	q.enqueue(t, 1, storage.NewMessage{OrderingKey: "k", ReplacePending: true, Payload: []byte("new")})
	p := o.params()
	p.MaxPayloadBytes = 100
	require.Equal(t, 1, o.ingest(t, p).Inserted)
	o.requireDelivered(t, "new")
}

// Another replica has listed the version before it was refused, and tries to refuse it too late.
//
// Rules: DB5
func TestReplace_ReplacedVersionIsNotRefusedAgain(t *testing.T) {
	t.Parallel()
	db := newDatabase(t)
	q := newQueue(t, db.open(t, nil), "q")
	o := outbox{Store: q.Store, db: db, name: "q"}
	o.insert(t.Context(), t, "k", "far too large", "flow", storage.Flow{ReplacePending: true}.Encode(), "attributes", "not JSON")
	stale := o.list(t, storage.IncomingFilter{})
	require.Equal(t, 1, o.ingest(t, o.params()).Refused)
	q.enqueue(t, 1, storage.NewMessage{OrderingKey: "k", ReplacePending: true, Payload: []byte("new")})
	n, err := (&ingestDriver{Store: q.Store}).RefuseIncoming(t.Context(), stale, "too large")
	require.NoError(t, err)
	require.Zero(t, n)
	require.Equal(t, 1, o.ingest(t, o.params()).Inserted)
	require.Empty(t, o.list(t, storage.IncomingFilter{Refused: true}))
	o.requireDelivered(t, "new")
}
