package dispatch

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// keepBusy passes five messages a second through replica h.a for the given time, which leaves no
// pause for a long rescan. It settles every message that it receives.
func (h *cluster) keepBusy(t *testing.T, d time.Duration) {
	t.Helper()
	for until := time.Now().Add(d); time.Now().Before(until); {
		time.Sleep(200 * time.Millisecond)
		r := h.add(0)
		h.a.ReadyAt(1, r.ready, h.now())
		for !r.gone {
			got := h.claimWithin(t, time.Second)
			h.settle(h.rows[got-1])
		}
	}
}

// stopBusyProbes leaves replica h.a with its regular ready probes, so that the frequent ones cannot
// conceal the failure of another mechanism. Call it before the first claim.
func (h *cluster) stopBusyProbes() { h.a.probeTurns.next = time.Now().Add(24 * time.Hour) }

// Each row is hidden after the first ready probe, and long before the next regular one.
//
// Rules: W7
func TestProbe_BusyQueueFindsWhatOtherReplicasLeave(t *testing.T) {
	for name, hide := range map[string]func(t *testing.T, h *cluster) *row{
		"short lease of a crashed replica": func(t *testing.T, h *cluster) *row {
			r := h.add(0, func(r *row) { r.leaseEnd = h.now().Add(4 * time.Second) })
			h.keepBusy(t, time.Until(r.leaseEnd))
			return r
		},
		"late delayed row that another replica moved to the ready set": func(_ *testing.T, h *cluster) *row {
			return h.add(5 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, notifies := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) {
					h := newCluster(t, notifies)
					h.keepBusy(t, 3*time.Second)
					r := hide(t, h)
					h.keepBusy(t, 2*time.Second)
					require.True(t, r.gone, "the message was not delivered")
				})
			}
		})
	}
}

// Rules: W7
func TestProbe_BusyQueuesTakeTurnsToProbe(t *testing.T) {
	const queues = 100
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, false)
		run := func(d time.Duration) (delivered int) {
			for until := time.Now().Add(d); time.Now().Before(until); {
				for id := range int64(queues) {
					r := request(0)
					r.Name = strconv.FormatInt(id, 10)
					r.Queue.ID = id + 1
					h.a.Announce(r.Queue.ID, h.now())
					got, err := h.a.Claim(t.Context(), r)
					require.NoError(t, err)
					delivered += len(got.Messages)
				}
				time.Sleep(250 * time.Millisecond)
			}
			return delivered
		}
		run(7 * time.Second)
		h.withLock(func() { require.LessOrEqual(t, h.probes, queues+7*20, "one for each new queue, and 20 a second") })
		for id := range int64(queues) {
			h.add(time.Hour, func(r *row) { r.queue = id + 1 })
		}
		require.Equal(t, queues, run(6*time.Second), "every queue has a turn within five seconds")
	})
}

// Long rescans serve a queue with pauses between its messages, and slow probes must leave the
// database time for claims.
func TestProbe_OnlyBusyQueuesWithFastProbesAreProbedOften(t *testing.T) {
	for name, load := range map[string]func(t *testing.T, h *cluster){
		"occasional messages": func(t *testing.T, h *cluster) {
			for range 20 {
				h.advanceCursor(t)
				_, err := h.a.Claim(t.Context(), h.request(3*time.Second))
				require.NoError(t, err)
			}
		},
		"slow probes": func(t *testing.T, h *cluster) {
			h.withLock(func() { h.probeLatency = time.Second })
			h.keepBusy(t, time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t, true)
				load(t, h)
				h.withLock(func() { require.LessOrEqual(t, h.probes, 6, "probes in a minute") })
			})
		})
	}
}
