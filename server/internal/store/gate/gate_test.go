package gate

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

var errRefused = errors.New("refused")

func newGate(connections int) *Gate {
	g := New(storage.Capabilities{Connections: connections, RowLocks: true})
	g.Refuse = func(context.Context) error { return errRefused }
	return g
}

func as(ctx context.Context, name string, class Class) context.Context {
	return With(ctx, User{Principal: &auth.Principal{Name: name}, Class: class})
}

// fill starts 80 calls that block until ctx ends, and returns how many of them got a connection.
func fill(ctx context.Context, g *Gate, op storeop.Op) int {
	var running atomic.Int64
	for range 80 {
		go func() {
			_ = g.Do(ctx, op, func() error {
				running.Add(1)
				<-ctx.Done()
				return nil
			})
		}()
	}
	synctest.Wait()
	return int(running.Load())
}

func succeed() error { return nil }

func TestGate_ReservedConnectionsSurviveAnyNumberOfPrincipals(t *testing.T) {
	for connections, reserved := range map[int]int{1: 0, 2: 1, 4: 1, 10: 3, 100: 30} {
		synctest.Test(t, func(t *testing.T) {
			g, ctx, used := newGate(connections), t.Context(), 0
			for i := range 10 {
				used += fill(as(ctx, fmt.Sprint(i), Scan), g, storeop.Purge) + fill(as(ctx, fmt.Sprint(i), General), g, storeop.ClaimAlone)
			}
			require.Equal(t, connections-reserved, used+fill(ctx, g, storeop.Enqueue))
			for _, op := range []storeop.Op{storeop.Renew, storeop.Settle, storeop.Ready} {
				require.NoError(t, g.Do(ctx, op, succeed))
			}
			require.NoError(t, g.Do(as(ctx, "0", Lease), storeop.GetQueue, succeed))
		})
	}
}

func TestGate_ScansLeaveConnectionsForClaimsAndMaintenance(t *testing.T) {
	for _, connections := range []int{3, 4, 10, 100} {
		synctest.Test(t, func(t *testing.T) {
			g, ctx := newGate(connections), t.Context()
			for i := range 10 {
				fill(as(ctx, fmt.Sprint(i), Scan), g, storeop.ListMessages)
			}
			require.NoError(t, g.Do(ctx, storeop.Sweep, succeed))
			require.NoError(t, g.Do(as(ctx, "0", General), storeop.ClaimAlone, succeed))
		})
	}
}

func TestGate_CallBeyondItsShareWaitsAndIsRefused(t *testing.T) {
	for _, c := range []struct {
		class Class
		op    storeop.Op
		share int
	}{{Scan, storeop.ListMessages, 3}, {General, storeop.ClaimAlone, 6}, {General, storeop.Settle, 6}, {Lease, storeop.GetQueue, 8}, {Lease, storeop.LiveStats, 6}} {
		synctest.Test(t, func(t *testing.T) {
			g, ctx, began := newGate(10), t.Context(), time.Now()
			require.Equal(t, c.share, fill(as(ctx, "a", c.class), g, c.op), c.op)
			require.NoError(t, g.Do(as(ctx, "b", c.class), c.op, succeed))
			require.ErrorIs(t, g.Do(as(ctx, "a", c.class), c.op, succeed), errRefused)
			require.Equal(t, g.Wait, time.Since(began))
		})
	}
}

func TestGate_SecondPrincipalIsServedWhileTheFirstHoldsAllItMay(t *testing.T) {
	type load struct {
		class Class
		op    storeop.Op
	}
	scan, claim, renewal := load{Scan, storeop.ListMessages}, load{General, storeop.ClaimAlone}, load{Lease, storeop.Renew}
	for _, connections := range []int{4, 5, 6, 10, 100} {
		for _, loads := range [][]load{{scan, claim, renewal}, {claim, scan, renewal}, {renewal, scan, claim}} {
			synctest.Test(t, func(t *testing.T) {
				g, ctx, used := newGate(connections), t.Context(), 0
				for _, l := range loads {
					used += fill(as(ctx, "a", l.class), g, l.op)
				}
				require.Less(t, used, connections)
				for _, l := range loads {
					require.NoError(t, g.Do(as(ctx, "b", l.class), l.op, succeed), "%d connections, %v", connections, l.op)
				}
				require.NoError(t, g.Do(ctx, storeop.Enqueue, succeed))
			})
		}
	}
}

func TestGate_OnePrincipalRunsAsManyScansAsAServerWithoutAuthentication(t *testing.T) {
	for connections, scans := range map[int]int{5: 2, 6: 3, 10: 3, 100: 8} {
		synctest.Test(t, func(t *testing.T) {
			require.Equal(t, scans, fill(With(t.Context(), User{Class: Scan}), newGate(connections), storeop.ListMessages))
			require.Equal(t, scans, fill(as(t.Context(), "a", Scan), newGate(connections), storeop.ListMessages))
		})
	}
}

func TestGate_PrincipalThatHoldsNothingIsNotBlamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate(10)
		fill(t.Context(), g, storeop.Sweep)
		require.ErrorIs(t, g.Do(as(t.Context(), "a", General), storeop.Cancel, succeed), storage.ErrUnavailable)
	})
}

func TestGate_AbandonedScanDoesNotRun(t *testing.T) {
	left := make(chan struct{})
	close(left)
	g, ctx := newGate(10), With(t.Context(), User{Class: Scan, Abandoned: left})
	require.ErrorIs(t, g.Do(ctx, storeop.ListMessages, succeed), storage.ErrUnavailable)
	require.NoError(t, g.Do(ctx, storeop.QueueStats, succeed), "other callers may wait for the count")
}

// Maintain can run for an hour, and sleeps between its statements.
func TestGate_MaintainLeavesASmallPoolToEnqueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate(2)
		fill(t.Context(), g, storeop.Maintain)
		require.NoError(t, g.Do(as(t.Context(), "a", General), storeop.Enqueue, succeed))
	})
}

func TestGate_LongScanDoesNotPutSharedBatchesLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, ctx := newGate(10), t.Context()
		fill(as(ctx, "a", Scan), g, storeop.ListMessages)
		var claims atomic.Int64
		for i := range 20 {
			go func() {
				for range 1000 {
					_ = g.Do(as(ctx, fmt.Sprint(i), General), storeop.ClaimAlone, func() error {
						claims.Add(1)
						<-time.After(time.Millisecond)
						return nil
					})
				}
			}()
		}
		synctest.Wait()
		require.NoError(t, g.Do(ctx, storeop.Enqueue, succeed))
		waitedFor := claims.Load()
		<-time.After(time.Minute) // lets the claims end
		require.Less(t, waitedFor, int64(1000))
	})
}
