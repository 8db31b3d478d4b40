package mongodb

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"

	"github.com/queuebox/queuebox/storage"
)

func (q testQueue) limitGroups(t *testing.T, limit storage.GroupLimit) {
	t.Helper()
	stored, err := q.GetQueueByID(t.Context(), q.id)
	require.NoError(t, err)
	stored.PerGroup = limit
	_, err = q.UpdateQueue(t.Context(), stored.Name, stored.QueueSettings, 0)
	require.NoError(t, err)
}

// blockedAfterSweep runs one pass of SweepKeys and returns the number of blocked messages.
func (q testQueue) blockedAfterSweep(t *testing.T) int {
	t.Helper()
	for p, more := (storage.SweepKeysParams{Limit: 100}), true; more; {
		res, err := q.SweepKeys(t.Context(), p)
		require.NoError(t, err)
		p.After = res.Next
		more = res.More || p.After != 0
	}
	stats, err := q.QueueStats(t.Context(), q.id, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	return int(stats.Blocked)
}

// Rules: G5, G6
func TestGroups_SweepKeysReachesEveryGroupAndLocksNoIdleQueue(t *testing.T) {
	t.Parallel()
	const groups = maintenanceBatch + 10
	var h hook
	db, now := newDatabase(t), time.Now().UTC().Truncate(time.Second)
	db.clock.Store(&now)
	q := newQueue(t, db.open(t, h.options()), "q")
	var p storage.EnqueueParams
	for i := range 2 * groups {
		p.Messages = append(p.Messages, storage.NewMessage{QueueID: q.id, GroupKey: strconv.Itoa(i % groups)})
	}
	_, err := q.Enqueue(t.Context(), p)
	require.NoError(t, err)

	// At this rate, a group has one unclaimed member at a time.
	q.limitGroups(t, storage.GroupLimit{MaxClaimsPerSecond: 0.1})
	require.Equal(t, groups, q.blockedAfterSweep(t))

	var locks atomic.Int64
	h.always(func(e *event.CommandStartedEvent) {
		if e.CommandName == "findAndModify" {
			locks.Add(1)
		}
	})
	require.Equal(t, groups, q.blockedAfterSweep(t))
	require.Zero(t, locks.Load())

	// No one reports these claims, so only the scan can start the buckets' refill.
	first := q.claim(t, groups, time.Hour)
	require.Equal(t, groups, q.blockedAfterSweep(t))
	db.clock.Store(new(now.Add(time.Minute)))
	require.Zero(t, q.blockedAfterSweep(t))
	require.Positive(t, locks.Load())

	q.settle(t, storage.ActionComplete, append(first, q.claim(t, groups, time.Hour)...)...)
	db.clock.Store(new(now.Add(2 * time.Minute)))
	q.blockedAfterSweep(t)
	left, err := db.count(t.Context(), tasks(taskGroup, 0))
	require.NoError(t, err)
	require.Zero(t, left, "group documents")
}

// Rules: G5
func TestGroups_LargeMembersAreAdmittedInSeveralTransactions(t *testing.T) {
	t.Parallel()
	q := newQueue(t, newDatabase(t).open(t, nil), "q")
	q.limitGroups(t, storage.GroupLimit{MaxInFlight: 1})
	for range 6 {
		q.enqueue(t, 1, storage.NewMessage{GroupKey: "a", Payload: make([]byte, maxUpdateBytes/4)})
	}
	q.limitGroups(t, storage.GroupLimit{MaxInFlight: 6})
	res, err := q.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100, SkipScan: true})
	require.NoError(t, err)
	require.True(t, res.More)
	stats, err := q.QueueStats(t.Context(), q.id, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, 1, stats.Blocked)
	require.Zero(t, q.blockedAfterSweep(t))
}

// Rules: G1
func TestGroups_ScanCountsABoundedNumberOfMembers(t *testing.T) {
	t.Parallel()
	var h hook
	q := newQueue(t, newDatabase(t).open(t, h.options()), "q")
	q.enqueue(t, 2, storage.NewMessage{GroupKey: "g"})
	key := groupID(q.id, "g")
	_, err := q.collection.UpdateOne(t.Context(), byIDs(q.id, key), doc("$set", doc("state.admitted", 5)))
	require.NoError(t, err)
	h.always(func(e *event.CommandStartedEvent) {
		if hint, _ := e.Command.Lookup("hint").StringValueOK(); hint == indexRole && e.CommandName == "aggregate" {
			require.NotEmpty(t, values(e.Command, "$limit"), "%v", e.Command)
		}
	})
	q.blockedAfterSweep(t)
	found, err := findIDs[group](t.Context(), q.Store, q.id, []id[string]{key}, false)
	require.NoError(t, err)
	require.EqualValues(t, 2, found[0].State.Admitted)
}
