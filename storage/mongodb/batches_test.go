package mongodb

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// batch returns a batch whose home is q.
func (q testQueue) batch(t *testing.T, key string) storage.BatchRef {
	t.Helper()
	stored, err := q.GetQueueByID(t.Context(), q.id)
	require.NoError(t, err)
	return storage.BatchRef{QueueID: q.id, Queue: stored.Name, Key: key}
}

func (s *Store) requireBatch(t *testing.T, ref storage.BatchRef, unfinished, completed int64) {
	t.Helper()
	b, err := s.GetBatch(t.Context(), ref)
	require.NoError(t, err)
	require.Equal(t, unfinished, b.Unfinished)
	require.Equal(t, storage.BatchOutcome{Completed: completed}, b.Outcome)
}

func TestBatches(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*testing.T, *database, testQueue, *hook){
		"F2_member_and_record_change_together":      lockedHome,
		"F2_queues_that_are_each_others_home":       crossedHomes,
		"F2_member_of_the_home_queue_locks_it_once": ownHome,
		"F1_sweep_repeats_a_failed_release":         failedRelease,
		"F1_callbacks_are_released_in_pages":        manyCallbacks,
		"locked_home_fails_only_its_members":        combinedWithLockedHome,
		"D20_release_survives_a_clock_set_back":     releaseAfterClockSetBack,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := newDatabase(t)
			h := new(hook)
			test(t, db, newQueue(t, db.open(t, h.options()), name), h)
		})
	}
}

func lockedHome(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	batch := newQueue(t, q.Store, t.Name()).batch(t, "b")
	q.enqueue(t, 1, storage.NewMessage{Batch: batch})
	release := db.lockQueue(t, batch.QueueID)
	member := q.claim(t, 1, time.Hour)[0]
	q.retryTimeout = 0
	_, err := q.Settle(t.Context(), settlements(storage.ActionComplete, member))
	require.ErrorIs(t, err, storage.ErrLocked)
	q.requireBatch(t, batch, 1, 0)

	q.retryTimeout = time.Minute
	q.enqueue(t, 1, storage.NewMessage{})
	q.settle(t, storage.ActionComplete, q.claim(t, 1, time.Hour)...)
	release()
	q.settle(t, storage.ActionComplete, member)
	q.requireBatch(t, batch, 0, 1)
}

func combinedWithLockedHome(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	member := storage.NewMessage{Batch: newQueue(t, q.Store, t.Name()).batch(t, "b")}
	for _, m := range []storage.NewMessage{member, {}} {
		q.enqueue(t, 1, m)
		m.ExpireTime = time.Unix(1, 0)
		q.enqueue(t, 1, m)
	}
	claimed := q.claim(t, 2, time.Hour)
	release := db.lockQueue(t, member.Batch.QueueID)
	defer release()
	q.retryTimeout = 0
	swept, err := q.Sweep(t.Context(), storage.SweepParams{Limit: 10})
	require.ErrorIs(t, err, storage.ErrLocked)
	require.Equal(t, 1, swept.Expired)

	res, err := claimDriver{q.Store}.TrySettle(t.Context(), settlements(storage.ActionComplete, claimed...).Items, core.LockMode{})
	require.NoError(t, err)
	require.Equal(t, storage.ItemUnknown, res.Items[0].Status)
	require.Equal(t, storage.ItemApplied, res.Items[1].Status)
}

// The callback that exceeds the first page is left to SweepKeys.
func releaseAfterClockSetBack(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	db.clock.Store(new(time.Now().Add(time.Hour).Truncate(tick)))
	defer db.clock.Store(nil)
	q.enqueue(t, 1, storage.NewMessage{Batch: q.batch(t, "b")})
	q.enqueue(t, maintenanceBatch+1, storage.NewMessage{AfterBatch: "b"})
	q.settle(t, storage.ActionComplete, q.claim(t, 1, time.Hour)...)
	db.clock.Store(nil)
	require.Zero(t, q.blockedAfterSweep(t))
}

func crossedHomes(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	requireCrossedHomes(t, q, newQueue(t, db.open(t, nil), t.Name()))
}

// requireCrossedHomes completes, through the stores of both queues at once, members whose batches
// have their home in the other queue. Each transaction starts with the lock that the other needs.
func requireCrossedHomes(t *testing.T, a, b testQueue) {
	t.Helper()
	const members = 10
	sides := [][2]testQueue{{a, b}, {b, a}}
	work := make([]func() error, 0, len(sides))
	for _, side := range sides {
		own := side[0]
		home := side[1]
		own.enqueue(t, members, storage.NewMessage{Batch: home.batch(t, "crossed")})
		home.enqueue(t, 1, storage.NewMessage{AfterBatch: "crossed"})
		claimed := own.claim(t, members, time.Hour)
		work = append(work, func() error { return own.completeEach(t.Context(), claimed) })
	}
	var g errgroup.Group
	for _, f := range work {
		g.Go(f)
	}
	require.NoError(t, g.Wait())
	for _, home := range []testQueue{a, b} {
		require.Equal(t, &storage.BatchOutcome{Completed: members}, home.claim(t, 1, time.Hour)[0].Message.Flow.Outcome)
	}
}

func (q testQueue) completeEach(ctx context.Context, claimed []storage.Claimed) error {
	for _, c := range claimed {
		res, err := q.Settle(ctx, settlements(storage.ActionComplete, c))
		if err != nil {
			return err
		}
		if status := res.Items[0].Status; status != storage.ItemApplied {
			return fmt.Errorf("the completion has status %d", status)
		}
	}
	return nil
}

func ownHome(t *testing.T, _ *database, q testQueue, h *hook) {
	t.Helper()
	q.enqueue(t, 3, storage.NewMessage{Batch: q.batch(t, "b")})
	claimed := q.claim(t, 2, time.Hour)
	require.Equal(t, []string{"findAndModify", "find", "find", "update", "commitTransaction"},
		h.commands(func() { q.settle(t, storage.ActionComplete, claimed...) }))
}

func failedRelease(t *testing.T, _ *database, q testQueue, h *hook) {
	t.Helper()
	q.enqueue(t, 1, storage.NewMessage{Batch: q.batch(t, "b")})
	q.enqueue(t, 1, storage.NewMessage{AfterBatch: "b"})
	claimed := q.claim(t, 1, time.Hour)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	h.before("commitTransaction", func() { h.always(func(*event.CommandStartedEvent) { cancel() }) })
	require.NoError(t, q.completeEach(ctx, claimed), "the completion has committed")
	h.f.Store(nil)
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	q.requireSweepReleases(t)
}

// requireSweepReleases requires that q has a parked message that only SweepKeys releases.
func (q testQueue) requireSweepReleases(t *testing.T) {
	t.Helper()
	early, err := q.tryClaim(t.Context(), 1, time.Hour)
	require.NoError(t, err)
	require.Empty(t, early)
	res, err := q.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100, SkipScan: true})
	require.NoError(t, err)
	require.Contains(t, res.Ready, q.id)
	q.claim(t, 1, time.Hour)
}

func manyCallbacks(t *testing.T, _ *database, q testQueue, _ *hook) {
	t.Helper()
	q.enqueue(t, 1, storage.NewMessage{Batch: q.batch(t, "b")})
	q.enqueue(t, maintenanceBatch+1, storage.NewMessage{AfterBatch: "b"})
	q.settle(t, storage.ActionComplete, q.claim(t, 1, time.Hour)...)
	q.claim(t, maintenanceBatch, time.Hour)
	q.requireSweepReleases(t)
}
