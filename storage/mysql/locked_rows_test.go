package mysql_test

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// The store lets at most four settlements wait for row locks at once (the slow lane). While four
// are waiting, a fifth settlement whose row is locked only briefly must succeed without waiting for
// them.
//
// Rules: S13
func TestLockedRows_BriefLockBypassesFullSlowLane(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	settling := func(c storage.Claimed) <-chan result[storage.SettleResult] {
		return background(func() (storage.SettleResult, error) {
			return d.store.Settle(context.WithoutCancel(t.Context()), storage.SettleParams{Items: completions([]storage.Claimed{c})})
		})
	}
	rolledBack := func() string { return d.rows(t, "SHOW GLOBAL STATUS LIKE 'Com_rollback'")[0]["Value"] }
	inTime := func() bool {
		enqueue(t, d.store, q.ID, 5)
		claimed := claim(t, d.store, q.ID, 5, time.Minute)
		var releases []func()
		var waiting []<-chan result[storage.SettleResult]
		for _, c := range claimed[:4] {
			releases = append(releases, d.lockRow(t, c.Message.Ref, storagetest.LockOnly))
			waiting = append(waiting, settling(c))
		}
		d.awaitWaiters(t, 4, "the slow lane is full")
		release := d.lockRow(t, claimed[4].Message.Ref, storagetest.LockOnly)
		before := rolledBack()
		fifth := settling(claimed[4])
		require.Eventually(t, func() bool { return rolledBack() != before }, hangTimeout, pollEvery, "the first attempt must hit the lock")
		release()
		r := await(t, fifth, "settlement of the unlocked row")
		require.NoError(t, r.err)
		require.Equal(t, storage.ItemApplied, r.value.Items[0].Status)
		all := !slices.ContainsFunc(waiting, func(w <-chan result[storage.SettleResult]) bool { return len(w) > 0 })
		for i, w := range waiting {
			releases[i]()
			require.NoError(t, await(t, w, "waiting settlement").err)
		}
		return all
	}
	// On a busy machine the row may stay locked until the store has used up its non-blocking
	// retries, so try the scenario several times.
	for range 5 {
		if inTime() {
			return
		}
	}
	require.Fail(t, "the settlement waited for a slow-lane slot in every round")
}

// Between the listing and the lock, a message can be redriven and fail again for a different reason.
// Purge locks dead messages with the same statement as Redrive.
func TestLockedRows_RedriveChecksTheMessageUnderItsLock(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	enqueue(t, d.store, q.ID, 1, withKey("key"))
	c := claim(t, d.store, q.ID, 1, time.Hour)[0]
	settle(t, d.store, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionDeadLetter, ReasonCode: "X"})
	// An uncommitted ordering key makes Redrive wait before it locks the message.
	d.exec(t, "DELETE FROM ordering_key")
	end := d.transaction(t, "ordering key not inserted", func(ctx context.Context, conn *sql.Conn) (int64, error) {
		return changed(conn.ExecContext(ctx, "INSERT INTO ordering_key (queue_id, name) VALUES (?, 'key')", q.ID))
	})
	seen, err := d.store.GetMessage(t.Context(), c.Message.Ref, false)
	require.NoError(t, err)
	p := storage.RedriveParams{QueueID: q.ID, Messages: []storage.Message{seen}}
	done := background(func() (storage.BulkResult, error) {
		for { // a slow test can outlast the lock timeout
			if res, err := d.store.Redrive(t.Context(), p); !errors.Is(err, storage.ErrLocked) {
				return res, err
			}
		}
	})
	d.awaitWaiters(t, 1, "Redrive waits for the ordering key")
	d.exec(t, "UPDATE dead SET attempt = attempt + 1")
	end(false)
	r := await(t, done, "Redrive")
	require.NoError(t, r.err)
	require.Empty(t, r.value.Changed)
}
