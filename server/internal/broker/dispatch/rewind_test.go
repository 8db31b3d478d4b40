package dispatch

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

const (
	// Time limits for finding a message that a scan cursor skipped (W7). The limit depends on
	// whether a wake-up, a fallback poll or a ready probe finds the message.
	byWakeUp = 20 * time.Millisecond
	byPoll   = 1100 * time.Millisecond
	byProbe  = 30 * time.Second
)

// hiddenRowCases lists the ways in which a row can become claimable after the scan cursor of
// replica h.a has passed it. Each case returns the row and the time limit for finding it.
var hiddenRowCases = map[string]func(t *testing.T, h *cluster) (*row, time.Duration){
	"late local commit": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(5 * time.Second)
		h.a.ReadyAt(1, r.ready, h.now())
		return r, byWakeUp
	},
	"late remote commit": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(5 * time.Second)
		h.b.ReadyAt(1, r.ready, h.now())
		return r, byWakeUp
	},
	"late remote commit followed by an untimed wake-up": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(5 * time.Second)
		h.b.ReadyAt(1, r.ready, h.now())
		h.b.Freed(1)
		return r, byWakeUp
	},
	"late remote commit with a lost notification": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		h.withLock(func() { h.dropNotices = true })
		r := h.add(5 * time.Second)
		h.b.ReadyAt(1, r.ready, h.now())
		return r, byProbe
	},
	"late remote commit with a retried notification": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		h.withLock(func() { h.failNotify = 2 })
		r := h.add(5 * time.Second)
		h.b.ReadyAt(1, r.ready, h.now())
		return r, 3 * time.Second
	},
	"local retry or release": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := claimed(t, h, time.Hour)
		ready := h.now()
		time.Sleep(time.Second)
		h.advanceCursor(t)
		h.withLock(func() { r.ready, r.leaseEnd = ready, time.Time{} }) // the settlement commits late
		h.a.Settled(storage.Ref{QueueID: 1, Position: r.position})
		h.a.ReadyAt(1, ready, h.now())
		return r, byWakeUp
	},
	"remote release that keeps its place": func(t *testing.T, h *cluster) (*row, time.Duration) {
		return releasedRemotely(t, h), byWakeUp
	},
	"remote release that keeps its place, without a notification": func(t *testing.T, h *cluster) (*row, time.Duration) {
		h.withLock(func() { h.dropNotices = true })
		return releasedRemotely(t, h), byProbe
	},
	"announcement after an admin call or settlement": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(3 * time.Second)
		h.b.Announce(1, r.ready.Add(-time.Second))
		return r, byWakeUp
	},
	"unclaim": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := claimed(t, h, time.Hour)
		h.a.Unclaim(Result{
			Messages: []storage.Claimed{{Message: storage.Message{Ref: storage.Ref{QueueID: 1, Position: r.position}}}}, queueID: 1,
		})
		return r, byWakeUp
	},
	"local lease expires": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := claimed(t, h, 5*time.Second)
		time.Sleep(time.Until(r.leaseEnd))
		return r, byWakeUp
	},
	"local lease expires while its row is locked": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := claimed(t, h, 5*time.Second)
		h.withLock(func() { r.locked = true })
		time.Sleep(time.Until(r.leaseEnd))
		h.advanceCursor(t) // this scan skips the locked row
		time.Sleep(400 * time.Millisecond)
		h.withLock(func() { r.locked = false })
		return r, byPoll
	},
	"local lease expires after a local renewal": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := claimed(t, h, 5*time.Second)
		h.withLock(func() { r.leaseEnd = h.now().Add(5 * time.Second) })
		h.a.Renewed(storage.Ref{QueueID: 1, Position: r.position}, storage.Renewed{LeaseEnd: r.leaseEnd}, h.now())
		time.Sleep(time.Until(r.leaseEnd))
		return r, byWakeUp
	},
	"remote lease is cut short": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(0)
		a, err := h.b.Claim(t.Context(), h.request(time.Second))
		require.NoError(t, err)
		require.Len(t, a.Messages, 1)
		time.Sleep(time.Second)
		h.advanceCursor(t)
		h.withLock(func() { r.leaseEnd = h.now().Add(time.Millisecond) })
		h.b.LeasesShortened([]storage.Renewal{{Ref: a.Messages[0].Message.Ref}}, storage.RenewResult{
			Items: []storage.Renewed{{Status: storage.ItemApplied, LeaseEnd: r.leaseEnd}}, Now: h.now(),
		})
		time.Sleep(time.Millisecond)
		return r, byPoll
	},
	"remote lease expires after a local renewal": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(0, func(r *row) { r.leaseEnd = h.now().Add(2 * time.Second) })
		time.Sleep(time.Second)
		h.advanceCursor(t)
		h.withLock(func() { r.leaseEnd = h.now().Add(3 * time.Second) })
		h.a.Renewed(storage.Ref{QueueID: 1, Position: r.position}, storage.Renewed{LeaseEnd: r.leaseEnd}, h.now())
		time.Sleep(time.Until(r.leaseEnd))
		return r, 3 * time.Second
	},
	"lease of a crashed replica": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		return h.add(time.Hour), byProbe
	},
	"lease of a crashed replica that a probe has seen": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(time.Hour, func(r *row) { r.leaseEnd = h.now().Add(time.Minute) })
		for time.Until(r.leaseEnd) > time.Second {
			time.Sleep(time.Second)
			h.advanceCursor(t)
		}
		time.Sleep(time.Until(r.leaseEnd))
		return r, 2 * byPoll
	},
	"row was locked": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(0, func(r *row) { r.locked = true })
		time.Sleep(time.Minute)
		h.advanceCursor(t)
		h.withLock(func() { r.locked = false })
		return r, byProbe
	},
	"delayed row becomes due": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(-3*time.Second, func(r *row) { r.delayed = true })
		time.Sleep(2 * time.Second)
		h.advanceCursor(t)
		time.Sleep(time.Second)
		return r, byWakeUp
	},
	"another replica moves a delayed row to the ready set": func(t *testing.T, h *cluster) (*row, time.Duration) {
		h.add(-3*time.Second, func(r *row) { r.delayed = true })
		r := h.add(-3*time.Second, func(r *row) { r.delayed = true })
		h.advanceCursor(t)
		time.Sleep(5 * time.Second)
		a, err := h.b.Claim(t.Context(), h.request(0))
		require.NoError(t, err)
		require.Len(t, a.Messages, 1, "replica b claims the first row")
		return r, byWakeUp
	},
	"local delayed row commits after it is due": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(5*time.Second, func(r *row) { r.delayed = true })
		h.a.ReadyAt(1, r.ready, r.ready.Add(-time.Millisecond))
		return r, byWakeUp
	},
	"remote delayed row commits after it is due": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		return h.add(5*time.Second, func(r *row) { r.delayed = true }), byProbe
	},
	"delayed row was locked": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(-time.Second, func(r *row) { r.delayed, r.locked = true, true })
		time.Sleep(5 * time.Second)
		h.advanceCursor(t)
		h.withLock(func() { r.locked = false })
		return r, byProbe
	},
	"delayed row was locked briefly": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(-time.Second, func(r *row) { r.delayed, r.locked = true, true })
		time.Sleep(1500 * time.Millisecond)
		h.advanceCursor(t)
		h.withLock(func() { r.locked = false })
		return r, byPoll
	},
	"new priority": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		r := h.add(5*time.Second, func(r *row) { r.priority = 7 })
		h.a.Wake(1)
		return r, byWakeUp
	},
	"enqueue while paused": func(t *testing.T, h *cluster) (*row, time.Duration) {
		h.withLock(func() { h.paused = true })
		r := h.add(0)
		for range 5 {
			_, err := h.a.Claim(t.Context(), h.request(5*time.Second))
			require.NoError(t, err)
		}
		h.withLock(func() { h.paused = false })
		h.a.Announce(1, time.Time{})
		return r, byWakeUp
	},
	"database clock steps back": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		h.withLock(func() { h.skew = -time.Minute })
		return h.add(0), byPoll
	},
	"database clock steps back before the next scan": func(t *testing.T, h *cluster) (*row, time.Duration) {
		h.idle(t)
		h.withLock(func() { h.skew = -time.Hour })
		return h.add(time.Second), byPoll
	},
	"queue is recreated": func(_ *testing.T, h *cluster) (*row, time.Duration) {
		h.id = 2
		return h.add(time.Minute, func(r *row) { r.queue = 2 }), byWakeUp
	},
	"failover loses a committed claim": func(t *testing.T, h *cluster) (*row, time.Duration) {
		r := claimed(t, h, time.Hour)
		h.withLock(func() { h.fail = storage.ErrUnavailable })
		_, err := h.a.Claim(t.Context(), h.request(0))
		require.Error(t, err)
		h.withLock(func() { h.fail, r.leaseEnd = nil, time.Time{} })
		return r, 5 * time.Second
	},
}

// claimed returns a row that replica h.a has leased and that is now behind that replica's scan
// cursor.
func claimed(t *testing.T, h *cluster, lease time.Duration) *row {
	t.Helper()
	r := h.add(0)
	h.a.ReadyAt(1, r.ready, r.ready)
	request := h.request(time.Second)
	request.LeaseFor = func(storage.Queue) (time.Duration, error) { return lease, nil }
	a, err := h.a.Claim(t.Context(), request)
	require.NoError(t, err)
	require.Len(t, a.Messages, 1)
	require.Equal(t, r.position, a.Messages[0].Message.Ref.Position)
	time.Sleep(time.Second)
	h.advanceCursor(t)
	return r
}

// Rules: W7
func TestRewind_HiddenRowsAreFound(t *testing.T) {
	for name, hide := range hiddenRowCases {
		t.Run(name, func(t *testing.T) {
			for kind, idle := range map[string]time.Duration{"busy replica": 0, "replica idle for ten seconds": 10 * time.Second} {
				t.Run(kind, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						h := newCluster(t, true)
						h.stopBusyProbes()
						h.advanceCursor(t)
						time.Sleep(time.Second)
						h.advanceCursor(t)
						time.Sleep(idle)
						r, within := hide(t, h)
						require.Equal(t, r.position, h.claimWithin(t, within))
					})
				})
			}
		})
	}
}

// The leases of a crashed replica end one after the other. A probe stops at the first that has ended,
// and a busy queue runs no long rescan, but the others must not wait for the next regular probe.
//
// Rules: W7, W8
func TestRewind_EachLeaseOfCrashedReplicaIsFoundWhenItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		h.stopBusyProbes()
		h.advanceCursor(t)
		ends := map[int64]time.Time{}
		for i := range 3 {
			end := h.now().Add(time.Minute + time.Duration(i)*5*time.Second)
			r := h.add(time.Hour, func(r *row) { r.leaseEnd = end })
			ends[r.position] = end
		}
		for until := time.Now().Add(2 * time.Minute); len(ends) > 0; {
			require.True(t, time.Now().Before(until), "messages not found: %v", ends)
			time.Sleep(200 * time.Millisecond)
			r := h.add(0)
			h.a.ReadyAt(1, r.ready, h.now())
			for got := int64(0); got != r.position; {
				got = h.claimWithin(t, time.Second)
				h.settle(h.rows[got-1])
				if end, ok := ends[got]; ok {
					require.Less(t, h.now().Sub(end), 2*byPoll, "message %d", got)
					delete(ends, got)
				}
			}
		}
	})
}

// This is the control for TestRewind_HiddenRowsAreFound: without a rewind, a scan misses the row.
//
// Rules: W7
func TestRewind_CursorHidesEarlierRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		h.stopBusyProbes()
		h.advanceCursor(t)
		time.Sleep(time.Second)
		h.advanceCursor(t)
		h.add(5 * time.Second)
		a, err := h.a.Claim(t.Context(), h.request(500*time.Millisecond))
		require.NoError(t, err)
		require.Empty(t, a.Messages)
	})
}

// Without notifications, a poll finds a row that committed within a second of its ready time.
//
// Rules: W7, W1
func TestRewind_WithoutNotificationsThePollFindsALateCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, false)
		h.stopBusyProbes()
		for range 5 {
			h.advanceCursor(t)
			time.Sleep(time.Second)
		}
		r := h.add(900 * time.Millisecond)
		require.Equal(t, r.position, h.claimWithin(t, byPoll))
		// A poll must also find a late commit if the previous scan left ready messages unclaimed.
		h.add(100 * time.Millisecond)
		h.add(100 * time.Millisecond)
		require.Equal(t, r.position+1, h.claimWithin(t, byPoll))
		r = h.add(900 * time.Millisecond)
		if got := h.claimWithin(t, byPoll); got != r.position {
			require.Equal(t, r.position-1, got, "the backlog row")
			require.Equal(t, r.position, h.claimWithin(t, byPoll))
		}
	})
}

// A short rescan starts before the cursors to find late commits. It is expensive while a
// long-running transaction prevents the cleanup of old row versions, so even a busy queue must run
// only two per second.
//
// Rules: W7
func TestRewind_ShortRescansAreRare(t *testing.T) {
	for _, notifies := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			h := newCluster(t, notifies)
			h.advanceCursor(t)
			time.Sleep(5 * time.Second)
			h.withLock(func() { h.claims = nil })
			for range 400 {
				r := h.add(0)
				h.a.ReadyAt(1, r.ready, h.now())
				require.Equal(t, r.position, h.claimWithin(t, byWakeUp))
				time.Sleep(10 * time.Millisecond)
			}
			h.mu.Lock()
			defer h.mu.Unlock()
			var ready, due time.Time // furthest cursor positions so far
			rescans, dueRescans := 0, 0
			for _, p := range h.claims {
				require.Len(t, p.ScanFrom, 1)
				at := p.ScanFrom[0].ReadyTime
				if ready.Sub(at) > time.Second {
					rescans++
				}
				if due.Sub(p.DueFrom) > time.Second {
					dueRescans++
				}
				ready, due = later(ready, at), later(due, p.DueFrom)
			}
			t.Logf("notifications: %v; scans: %d; ready rescans: %d; delayed rescans: %d", notifies, len(h.claims), rescans, dueRescans)
			require.InDelta(t, 8, dueRescans, 3, "two per second for four seconds")
			if notifies {
				require.Zero(t, rescans)
			} else {
				require.InDelta(t, 8, rescans, 3)
			}
		})
	}
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

// A rescan that fills its batch has not read the rest of its range, at the same or a lower
// priority. The following scans must, even though a busy queue runs no long rescan.
//
// Rules: W7
func TestRewind_RescanContinuesAfterAFullBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, false)
		h.stopBusyProbes()
		h.add(0, func(r *row) { r.priority = 1 })
		h.claimWithin(t, byWakeUp)
		for range 50 {
			h.advanceCursor(t)
			time.Sleep(100 * time.Millisecond)
		}
		var late []*row
		for _, priority := range []int32{1, 1, 0, 0} {
			late = append(late, h.add(1500*time.Millisecond, func(r *row) { r.priority = priority }))
		}
		for range 10 {
			h.a.ReadyAt(1, h.add(0).ready, h.now())
			h.claimWithin(t, byWakeUp)
			time.Sleep(100 * time.Millisecond)
		}
		for _, r := range late {
			require.NotZero(t, r.leaseEnd, "message %d was not claimed", r.position)
		}
	})
}

// Under an old snapshot, reading the index from its start can take seconds. That must delay neither
// new messages, nor late commits by other replicas, nor unlocked rows of an idle queue.
//
// Rules: W7, W1
func TestRewind_SlowStartOfIndexDelaysNoDelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, false)
		h.advanceCursor(t)
		h.withLock(func() { h.probeLatency, h.slowStart = 3*time.Second, 3*time.Second })
		for range 30 {
			r := h.add(0)
			h.a.ReadyAt(1, r.ready, h.now())
			require.Equal(t, r.position, h.claimWithin(t, byWakeUp))
			h.settle(r)

			r = h.add(900 * time.Millisecond)
			require.Equal(t, r.position, h.claimWithin(t, byPoll))
			h.settle(r)

			r = h.add(0, func(r *row) { r.locked = true })
			time.AfterFunc(5*time.Second, func() { h.withLock(func() { r.locked = false }) })
			require.Equal(t, r.position, h.claimWithin(t, 5*time.Second+2*time.Second))
			h.settle(r)
		}
	})
}

// A scan must not advance the cursor past a message that was announced while it ran.
//
// Rules: W7
func TestRewind_LateCommitDuringScanIsFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		h.stopBusyProbes()
		h.advanceCursor(t)
		time.Sleep(time.Second)
		h.withLock(func() { h.slow = 300 * time.Millisecond })
		first := h.add(0)
		got := begin(t.Context(), h.a, h.request(10*time.Second))
		synctest.Wait() // the scan has read the table
		late := h.add(700 * time.Millisecond)
		h.a.ReadyAt(1, late.ready, h.now())
		require.Equal(t, first.position, position(t, <-got))
		require.Equal(t, late.position, h.claimWithin(t, time.Second))
	})
}

// If a rate limit stops a scan early, the cursors must not advance past the unclaimed rows.
//
// Rules: W7, C9
func TestRewind_LimitedScanPreservesOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		h.advanceCursor(t)
		h.withLock(func() { h.maxClaim = 1 })
		var want []int64
		for i := range 20 {
			r := h.add(time.Hour-time.Duration(i)*time.Second, func(r *row) { r.priority = int32(3 - i/5) })
			want = append(want, r.position)
		}
		h.a.Announce(1, h.now().Add(-2*time.Hour))
		var got []int64
		for range want {
			got = append(got, h.claimWithin(t, time.Second))
		}
		require.Equal(t, want, got)
	})
}

// Scan cursors are kept between Claim calls that have a zero wait, and those calls trigger no extra
// ready probes.
//
// Rules: W7
func TestRewind_CursorsSurviveNonWaitingClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		for range 10 {
			h.add(time.Hour, func(r *row) { r.leaseEnd = time.Now().Add(time.Hour); r.priority = 5 })
		}
		h.withLock(func() { h.probeLatency = 100 * time.Millisecond })
		for range 300 {
			_, err := h.a.Claim(t.Context(), h.request(0))
			require.NoError(t, err)
			time.Sleep(500 * time.Millisecond)
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		for i, p := range h.claims[4:] {
			require.NotEmpty(t, p.ScanFrom, "claim %d", i+4)
			require.EqualValues(t, 5, max(p.ScanFrom[0].Priority, p.ScanFrom[len(p.ScanFrom)-1].Priority))
		}
		require.Greater(t, h.probes, 5)
		require.Less(t, h.probes, 20, "about one probe per 15 s for 150 s")
	})
}

// Slow ready probes run less often, but still often enough to find a skipped message by the W7
// deadline.
//
// Rules: W7
func TestRewind_SlowProbesRunLessOften(t *testing.T) {
	for took, want := range map[time.Duration]int{100 * time.Millisecond: 7, time.Second: 5, 5 * time.Second: 4} {
		synctest.Test(t, func(t *testing.T) {
			h := newCluster(t, true)
			h.withLock(func() { h.probeLatency = took })
			for range 100 {
				_, err := h.a.Claim(t.Context(), h.request(time.Second))
				require.NoError(t, err)
			}
			h.mu.Lock()
			defer h.mu.Unlock()
			require.InDelta(t, want, h.probes, 1, "probes in 100 s when each takes %s", took)
		})
	}
}

// Rules: W7
func TestRewind_IdleQueueDropsCursors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		h.advanceCursor(t)
		_, err := h.a.Claim(t.Context(), h.request(0))
		require.NoError(t, err)
		require.NotEmpty(t, h.claims[len(h.claims)-1].ScanFrom)
		time.Sleep(cursorTTL + time.Second)
		require.Empty(t, h.a.all())
		_, err = h.a.Claim(t.Context(), h.request(0))
		require.NoError(t, err)
		require.Empty(t, h.claims[len(h.claims)-1].ScanFrom, "the first scan has no cursors")
	})
}

// Two replicas enqueue with random priorities, commit delays, locks and lost announcements, and
// some leases expire. Every message must be found within the W7 deadline.
//
// Rules: W7
func TestRewind_RandomRowsAreFound(t *testing.T) {
	for seed := range uint64(8) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 7))
			h := newCluster(t, seed%4 != 0)
			left := map[int64]*row{}
			claim := func() {
				r := h.request(time.Duration(rng.IntN(2)) * 50 * time.Millisecond)
				r.Max = 1 + rng.IntN(5)
				r.LeaseFor = func(storage.Queue) (time.Duration, error) { return 2 * time.Second, nil }
				a, err := h.a.Claim(t.Context(), r)
				require.NoError(t, err)
				for _, m := range a.Messages {
					if rng.IntN(4) > 0 {
						h.settle(left[m.Message.Ref.Position])
						delete(left, m.Message.Ref.Position)
					}
				}
			}
			for range 1500 {
				time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
				switch rng.IntN(4) {
				case 0, 1:
					late := time.Duration(rng.IntN(3)) * time.Duration(rng.IntN(400)) * time.Millisecond
					var made time.Time
					r := h.add(0, func(r *row) {
						r.priority, r.commit = int32(rng.IntN(3)), h.now().Add(late)
						r.locked = rng.IntN(20) == 0
						r.delayed = rng.IntN(10) == 0
						if r.delayed {
							r.ready = r.ready.Add(time.Duration(rng.IntN(2000)) * time.Millisecond)
						}
						made = r.ready
					})
					left[r.position] = r
					d, announce, now := h.a, rng.IntN(3) > 0, h.now()
					if rng.IntN(2) == 0 {
						d = h.b
					}
					if announce {
						time.AfterFunc(late, func() { d.ReadyAt(1, made, now.Add(late)) })
					}
					time.AfterFunc(time.Second, func() { h.withLock(func() { r.locked = false }) })
				default:
					claim()
				}
			}
			time.Sleep(3 * time.Second)
			for until := time.Now().Add(byProbe + time.Second); len(left) > 0; {
				require.True(t, time.Now().Before(until), "seed %d: %d messages not found", seed, len(left))
				claim()
			}
		})
	}
}

// On an idle queue, the first poll after a row is unlocked must deliver its message.
//
// Rules: W7
func TestRewind_IdleQueueFindsUnlockedRows(t *testing.T) {
	for _, lockedFor := range []time.Duration{2 * time.Second, 7 * time.Second, 65 * time.Second} {
		for _, delayed := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t, true)
				if delayed { // otherwise the replica's very first scan skips the rows
					h.idle(t)
				}
				for range 5 {
					r := h.add(time.Second, func(r *row) { r.locked, r.delayed = true, delayed })
					time.AfterFunc(lockedFor+time.Millisecond, func() { h.withLock(func() { r.locked = false }) })
				}
				h.claimWithin(t, lockedFor+byPoll)
				for range 4 {
					h.claimWithin(t, byWakeUp)
				}
			})
		}
	}
}

// A row-lock worker can hold a due message for hours. Scans must not reread all later messages for
// that long, and must still find the message when it is released.
//
// Rules: W7
func TestRewind_CursorsPassLockedDueMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		var held []*row
		for range 3 {
			held = append(held, h.add(time.Minute, func(r *row) {
				r.delayed = true
				r.locked = true
			}))
		}
		h.keepBusy(t, 5*time.Second)
		h.withLock(func() { h.claims = nil })
		began := h.now()
		h.keepBusy(t, 5*time.Second)
		h.withLock(func() {
			for _, p := range h.claims {
				require.WithinRange(t, p.ScanFrom[0].ReadyTime, began.Add(-time.Second), h.now())
			}
			for _, r := range held {
				r.locked = false
			}
		})
		for _, r := range held {
			require.Equal(t, r.position, h.claimWithin(t, 2*time.Second))
		}
	})
}

// An idle queue rescans only recent rows, and does so less often if scans are slow.
//
// Rules: W7
func TestRewind_LongRescansAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		h.idle(t)
		began := time.Now()
		h.withLock(func() { h.claims, h.slow = nil, 500*time.Millisecond })
		h.idle(t)
		h.mu.Lock()
		defer h.mu.Unlock()
		rescans := 0
		for i, p := range h.claims[1:] {
			require.WithinRange(t, p.ScanFrom[0].ReadyTime, began.Add(-byProbe), time.Now())
			if !p.ScanFrom[0].ReadyTime.After(h.claims[i].ScanFrom[0].ReadyTime) {
				rescans++
			}
		}
		require.InDelta(t, 5, rescans, 1)
	})
}

// idle keeps a Claim call waiting on replica h.a for a minute.
func (h *cluster) idle(t *testing.T) {
	t.Helper()
	for until := time.Now().Add(time.Minute); time.Now().Before(until); {
		a, err := h.a.Claim(t.Context(), h.request(time.Until(until)))
		require.NoError(t, err)
		require.Empty(t, a.Messages)
	}
}

// releasedRemotely returns a message that replica h.b has released without a delay, a minute after
// its claim (S20).
func releasedRemotely(t *testing.T, h *cluster) *row {
	t.Helper()
	r := claimed(t, h, time.Hour)
	time.Sleep(time.Minute)
	h.advanceCursor(t)

	h.withLock(func() { r.leaseEnd = time.Time{} })
	h.b.ReadyAt(1, r.ready, h.now())
	return r
}
