package postgres_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// keyKinds assigns messages to eight ordering keys or eight groups in turn.
func keyKinds() map[string]func(int, *storage.NewMessage) {
	return map[string]func(int, *storage.NewMessage){
		"ordering keys": func(i int, m *storage.NewMessage) { m.OrderingKey = strconv.Itoa(i % 8) },
		"groups":        func(i int, m *storage.NewMessage) { m.GroupKey = strconv.Itoa(i % 8) },
	}
}

func (d *database) limitedQueue(t *testing.T, perGroup int32) storage.Queue {
	t.Helper()
	set := settings()
	set.PerGroup.MaxInFlight = perGroup
	q, err := d.store.CreateQueue(t.Context(), "limited", set, 0)
	require.NoError(t, err)
	return q
}

// allBlocks returns the number of blocks that statements have read since resetStats.
func (d *database) allBlocks(t *testing.T) float64 {
	t.Helper()
	all, err := strconv.ParseFloat(d.lines(t, `SELECT sum(s.shared_blks_hit + s.shared_blks_read)::text FROM pg_stat_statements s
		JOIN pg_database b ON b.oid = s.dbid WHERE b.datname = current_database() AND s.query NOT LIKE '%pg_stat%'`)[0], 64)
	require.NoError(t, err)
	return all
}

// A long-running transaction keeps the index entries of finished messages. Claims and completions
// must not read more as those accumulate for a key or a group.
func TestKeyBound_OldSnapshotDoesNotSlowKeyedMessages(t *testing.T) {
	const completed, samples = 6000, 64
	for name, kind := range keyKinds() {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t, false)
			newCounter(t, d)
			q := d.limitedQueue(t, 8)
			enqueue(t, d.store, q.ID, completed+5*samples, kind)
			defer d.snapshot(t)()
			cursors := []storage.ScanCursor{}
			process := func(total, batch int) {
				for total > 0 {
					r, err := d.store.Claim(t.Context(), storage.ClaimParams{
						QueueID: q.ID, ScanFrom: cursors, Calls: []storage.ClaimCall{{Max: batch, Lease: time.Minute}},
					})
					require.NoError(t, err)
					got := r.Calls[0].Messages
					require.NotEmpty(t, got)
					last := got[len(got)-1].Message
					cursors = []storage.ScanCursor{{ReadyTime: last.ReadyTime, Position: last.Ref.Position}}
					settle(t, d.store, completions(got)...)
					total -= len(got)
				}
			}
			measure := func() (claim, completion float64) {
				d.exec(t, resetStats)
				process(samples, 1)
				claim = d.blocks(t, "leased AS")
				return claim, d.allBlocks(t)/samples - claim
			}
			process(samples, 1) // plans the statements
			firstClaim, firstCompletion := measure()
			process(completed, 64)
			claim, completion := measure()
			t.Logf("buffers per claim: %.0f, then %.0f; per completion: %.0f, then %.0f", firstClaim, claim, firstCompletion, completion)
			require.LessOrEqual(t, claim, 3*firstClaim)
			require.LessOrEqual(t, completion, 3*firstCompletion)
		})
	}
}

// A redriven message is delivered although its key's scans had moved past its position (O7, G3).
//
// Rules: O7, G3
func TestKeyBound_RedriveLowersTheScanBound(t *testing.T) {
	for name, kind := range keyKinds() {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t, false)
			q := d.limitedQueue(t, 1)
			enqueue(t, d.store, q.ID, 200, func(_ int, m *storage.NewMessage) { kind(0, m) })
			dead := completions(claim(t, d.store, q.ID, 1, time.Minute))[0]
			dead.Action = storage.ActionDeadLetter
			settle(t, d.store, dead)
			for range 199 {
				settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
			}
			require.Len(t, d.lines(t, "SELECT name FROM queuebox.ordering_key WHERE greatest(first_position, (first_waiting -> 1 -> 'position')::bigint) > $1", dead.Ref.Position), 1)
			_, err := storagetest.RedriveMatching(t.Context(), d.store, storage.ListMessagesParams{QueueID: q.ID})
			require.NoError(t, err)
			require.Equal(t, []storage.Ref{dead.Ref}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
		})
	}
}
