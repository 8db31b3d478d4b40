package postgres_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// Claims stay correct when claim_ready is tried first but does not apply (C9, C13).
//
// Rules: C9
func TestClaimReady_FastClaimFallsBack(t *testing.T) {
	d := newDatabase(t, false)
	s := d.store
	// begin enqueues eight messages and claims one through claim_ready.
	begin := func(t *testing.T) storage.Queue {
		t.Helper()
		q := queue(t, s, t.Name()[len(t.Name())-5:])
		enqueue(t, s, q.ID, 8, func(_ int, m *storage.NewMessage) { m.WireBytes = 1000 })
		require.Len(t, claim(t, s, q.ID, 1, time.Minute), 1)
		return q
	}
	sized := func(t *testing.T, q storage.Queue, n int, bytes int64) (int, bool) {
		t.Helper()
		out, err := s.Claim(t.Context(), storage.ClaimParams{
			QueueID: q.ID, Calls: []storage.ClaimCall{{Max: n, Lease: time.Minute}}, MaxWireBytes: bytes,
		})
		require.NoError(t, err)
		return len(out.Calls[0].Messages), out.More
	}
	t.Run("due", func(t *testing.T) {
		q := begin(t)
		ref := enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.Priority, m.Delay = 9, time.Hour })[0].Ref
		require.NotEqual(t, ref, claim(t, s, q.ID, 1, time.Minute)[0].Message.Ref)
		d.exec(t, "UPDATE queuebox.message SET ready_time = now() - interval '1 minute' WHERE stage = 1")
		got := claim(t, s, q.ID, 2, time.Minute)
		require.Len(t, got, 2)
		require.Equal(t, ref, got[0].Message.Ref)
	})
	t.Run("bytes", func(t *testing.T) {
		q := begin(t)
		for range 2 {
			n, more := sized(t, q, 10, 2500)
			require.Equal(t, 2, n)
			require.True(t, more)
		}
		n, _ := sized(t, q, 1, 10)
		require.Equal(t, 1, n, "the first message must be delivered regardless of size")
	})
	t.Run("pause", func(t *testing.T) {
		q := begin(t)
		_, err := s.SetPaused(t.Context(), q.Name, true)
		require.NoError(t, err)
		require.Empty(t, claim(t, s, q.ID, 2, time.Minute))
		_, err = s.SetPaused(t.Context(), q.Name, false)
		require.NoError(t, err)
		require.Len(t, claim(t, s, q.ID, 2, time.Minute), 2)
		require.Len(t, claim(t, s, q.ID, 2, time.Minute), 2)
	})
	t.Run("limit", func(t *testing.T) {
		q := begin(t)
		limited := settings()
		limited.MaxInFlight = 3
		_, err := s.UpdateQueue(t.Context(), q.Name, limited, q.Version)
		require.NoError(t, err)
		require.Len(t, claim(t, s, q.ID, 8, time.Minute), 2, "the existing lease counts toward the limit")
	})
}

// claim_ready leases the delayed messages that are due, in claim order, if it can lease them all
// (C9). Otherwise it changes nothing.
//
// Rules: C9
func TestClaimReady_FastClaimLeasesDueMessages(t *testing.T) {
	d := newDatabase(t, true)
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	d.setClock(t, now)
	q, expired := queue(t, d.store, "due"), queue(t, d.store, "expired")
	refs := refsOf(enqueue(t, d.store, q.ID, 4, func(i int, m *storage.NewMessage) {
		m.Priority, m.Delay = []int32{0, 0, 9, 0}[i], []time.Duration{time.Second, 0, 2 * time.Second, time.Hour}[i]
	}))
	enqueue(t, d.store, expired.ID, 1, func(_ int, m *storage.NewMessage) { m.Delay, m.ExpireTime = time.Second, now.Add(2*time.Second) })
	d.setClock(t, now.Add(time.Minute))
	fast := func(q storage.Queue, n int) *storage.ClaimResult {
		out, err := d.store.(*postgres.Store).ClaimTogether(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: n, Lease: time.Hour}}})
		require.NoError(t, err)
		return out[0]
	}
	before := d.dump(t)
	require.Nil(t, fast(q, 2))
	require.Nil(t, fast(expired, 2))
	require.Equal(t, before, d.dump(t))

	out := fast(q, 4)
	require.Equal(t, []storage.Ref{refs[2], refs[1], refs[0]}, claimedRefs(out.Calls[0].Messages))
	require.True(t, out.End && out.DueEnd)
	require.Equal(t, now.Add(time.Hour), out.NextReady)
	require.Equal(t, []string{"0", "0", "0", "1"}, d.lines(t, "SELECT stage::text FROM queuebox.message WHERE queue_id = $1 ORDER BY position", q.ID))
}

// claim_ready skips the rows that another transaction has locked, and no others (C19, C1).
//
// Rules: C19
func TestClaimReady_FastClaimSkipsLockedRows(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	refs := enqueue(t, d.store, q.ID, 10)
	tx, err := d.connect(t).Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), "SELECT FROM queuebox.message WHERE position = ANY ($1) FOR UPDATE",
		[]int64{refs[0].Ref.Position, refs[4].Ref.Position})
	require.NoError(t, err)
	var got []int64
	for _, c := range claim(t, d.store, q.ID, 5, time.Minute) {
		got = append(got, c.Message.Ref.Position)
	}
	var want []int64
	for _, i := range []int{1, 2, 3, 5, 6} {
		want = append(want, refs[i].Ref.Position)
	}
	require.Equal(t, want, got)
	require.Equal(t, []string{"5"}, d.lines(t, "SELECT count(*)::text FROM queuebox.message WHERE state = 1"))
}

// Both claim statements report a due message that another claim has locked, because that claim may
// move it to the ready set (C9).
//
// Rules: C9
func TestClaim_ReportsLockedDueMessage(t *testing.T) {
	d := newDatabase(t, true)
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	d.setClock(t, now)
	q := queue(t, d.store, "due")
	first := enqueue(t, d.store, q.ID, 4, func(_ int, m *storage.NewMessage) { m.Delay = time.Second })[0]
	d.setClock(t, now.Add(time.Minute))
	tx, err := d.connect(t).Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), "SELECT FROM queuebox.message WHERE position = $1 FOR UPDATE", first.Ref.Position)
	require.NoError(t, err)
	p := storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}}

	general, err := d.store.Claim(t.Context(), p)
	require.NoError(t, err)
	fast, err := d.store.(*postgres.Store).ClaimTogether(t.Context(), p)
	require.NoError(t, err)
	for _, out := range []*storage.ClaimResult{&general, fast[0]} {
		require.Equal(t, first.ReadyTime, out.FirstDue)
		require.Equal(t, first.Ref.Position, out.FirstDuePosition)
	}
}

// One statement serves several queues. Each keeps its own calls, cursors, limits and claim ids, and
// a queue that needs "claim" does not affect the others (C1, C13, C14).
//
// Rules: C14
func TestClaimReady_ClaimsOnSeveralQueuesShareAStatement(t *testing.T) {
	d := newDatabase(t, false)
	s := d.store
	messages := map[int64][]storage.Ref{}
	filled := func(name string, calls ...storage.ClaimCall) storage.ClaimParams {
		q := queue(t, s, name)
		for range 4 {
			messages[q.ID] = append(messages[q.ID], enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.Payload = []byte(name) })[0].Ref)
		}
		return storage.ClaimParams{QueueID: q.ID, Calls: calls}
	}
	call := func(n int, worker string, id byte) storage.ClaimCall {
		return storage.ClaimCall{Max: n, Lease: time.Duration(n) * time.Minute, WorkerID: worker, ClaimID: storage.ClaimID{id}}
	}
	var (
		paused   = filled("paused", call(2, "a", 0))
		twoCalls = filled("two", call(1, "b", 0), call(2, "c", 1))
		replay   = filled("replay", call(1, "d", 0), call(1, "e", 2))
		cursor   = filled("cursor", call(5, "f", 2))
		tooLarge = filled("large", storage.ClaimCall{Max: 4, Lease: time.Minute, MaxPayloadBytes: 10})
		empty    = storage.ClaimParams{QueueID: queue(t, s, "empty").ID, Calls: []storage.ClaimCall{call(1, "g", 3)}}
		missing  = storage.ClaimParams{QueueID: 1, Calls: []storage.ClaimCall{call(1, "h", 0)}}
	)
	_, err := s.SetPaused(t.Context(), "paused", true)
	require.NoError(t, err)
	_, err = s.Claim(t.Context(), storage.ClaimParams{QueueID: replay.QueueID, Calls: replay.Calls[1:]})
	require.NoError(t, err)
	third := messages[cursor.QueueID][2]
	cursor.ScanFrom = []storage.ScanCursor{{ReadyTime: time.UnixMicro(third.Created), Position: third.Position}}
	delayed := enqueue(t, s, empty.QueueID, 1, func(_ int, m *storage.NewMessage) { m.Delay = time.Hour })[0]

	out, err := s.(*postgres.Store).ClaimTogether(t.Context(), paused, twoCalls, replay, empty, missing, cursor, tooLarge)
	require.NoError(t, err)
	for _, i := range []int{0, 2, 4, 6} {
		require.Nil(t, out[i], "claim %d needs the general statement", i)
	}
	require.Equal(t, []string{"b 60000", "c 120000", "c 120000", "e 60000", "f 300000", "f 300000"},
		d.lines(t, "SELECT worker_id || ' ' || lease_ms FROM queuebox.message WHERE state = 1 ORDER BY position"))
	require.Equal(t, messages[twoCalls.QueueID][:1], claimedRefs(out[1].Calls[0].Messages))
	require.Equal(t, messages[twoCalls.QueueID][1:3], claimedRefs(out[1].Calls[1].Messages))
	require.True(t, out[1].More)
	require.Equal(t, messages[cursor.QueueID][2:], claimedRefs(out[5].Calls[0].Messages))
	require.True(t, out[5].End)
	q, err := s.GetQueue(t.Context(), "cursor")
	require.NoError(t, err)
	require.Equal(t, q.Version, out[5].QueueVersion)
	require.True(t, out[3].End)
	require.Equal(t, delayed.ReadyTime, out[3].NextReady)

	require.Equal(t, []string{"c", "e", "f"}, d.lines(t, "SELECT worker_id FROM queuebox.claim_call ORDER BY 1"))
	again, err := s.Claim(t.Context(), cursor)
	require.NoError(t, err)
	require.Equal(t, storage.ClaimReplayed, again.Calls[0].Status)
	require.Equal(t, out[5].Calls[0].Messages, again.Calls[0].Messages)
}

// A queue whose messages exceed its share of a shared statement's bytes is left to "claim". The
// limit does not apply to a claim that runs alone.
//
// Rules: C13
func TestClaimReady_SharedStatementLimitsBytes(t *testing.T) {
	d := newDatabase(t, false)
	filled := func(name string, wireBytes int64) storage.ClaimParams {
		q := queue(t, d.store, name)
		enqueue(t, d.store, q.ID, 40, func(_ int, m *storage.NewMessage) { m.WireBytes = wireBytes })
		return storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 40, Lease: time.Minute}}, MaxWireBytes: 64 << 20}
	}
	small, large := filled("small", 100), filled("large", 1<<20)
	s := d.store.(*postgres.Store)
	out, err := s.ClaimTogether(t.Context(), small, large)
	require.NoError(t, err)
	require.Len(t, out[0].Calls[0].Messages, 40)
	require.Nil(t, out[1])

	out, err = s.ClaimTogether(t.Context(), large)
	require.NoError(t, err)
	require.Len(t, out[0].Calls[0].Messages, 40)
}

// While another replica is recording a claim id, a retry with that id must not fail the claims on
// other queues that share its statement (C10, C14).
//
// Rules: C14
func TestClaimReady_LockedClaimIDDoesNotFailOtherQueues(t *testing.T) {
	d := newDatabase(t, false)
	filled := func(name string) storage.ClaimParams {
		q := queue(t, d.store, name)
		enqueue(t, d.store, q.ID, 1)
		return storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Minute, ClaimID: storage.ClaimID{1}}}}
	}
	other, retry := filled("other"), filled("retry")
	tx, err := d.connect(t).Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), `INSERT INTO queuebox.claim_call (queue_id, claim_id, claim_time, worker_id, positions, tokens)
		VALUES ($1, $2, now(), '', '{}', '{}')`, retry.QueueID, [16]byte(retry.Calls[0].ClaimID))
	require.NoError(t, err)

	out, err := d.store.(*postgres.Store).ClaimTogether(t.Context(), other, retry)
	require.NoError(t, err)
	require.Equal(t, []*storage.ClaimResult{nil, nil}, out, "both claims need the general statement")
	alone, err := d.store.Claim(t.Context(), other)
	require.NoError(t, err)
	require.Equal(t, storage.ClaimServed, alone.Calls[0].Status)
	require.Len(t, alone.Calls[0].Messages, 1)
	require.EqualValues(t, 1, alone.Calls[0].Messages[0].Message.Attempt)
}
