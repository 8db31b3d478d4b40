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
func fill(ctx context.Context, g *Gate, method string) int {
	var running atomic.Int64
	for range 80 {
		go func() {
			_ = g.Do(ctx, method, func() error {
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

func TestA15ReservedConnectionsSurviveAnyNumberOfPrincipals(t *testing.T) {
	for connections, reserved := range map[int]int{1: 0, 2: 1, 4: 1, 10: 3, 100: 30} {
		synctest.Test(t, func(t *testing.T) {
			g, ctx, used := newGate(connections), t.Context(), 0
			for i := range 10 {
				used += fill(as(ctx, fmt.Sprint(i), Scan), g, "Purge") + fill(as(ctx, fmt.Sprint(i), General), g, ClaimAlone)
			}
			require.Equal(t, connections-reserved, used+fill(ctx, g, "Enqueue"))
			for _, method := range []string{"Renew", "Settle", "Ready"} {
				require.NoError(t, g.Do(ctx, method, succeed))
			}
			require.NoError(t, g.Do(as(ctx, "0", Lease), "GetQueue", succeed))
		})
	}
}

func TestA15ScansLeaveConnectionsForClaimsAndMaintenance(t *testing.T) {
	for _, connections := range []int{3, 4, 10, 100} {
		synctest.Test(t, func(t *testing.T) {
			g, ctx := newGate(connections), t.Context()
			for i := range 10 {
				fill(as(ctx, fmt.Sprint(i), Scan), g, "ListMessages")
			}
			require.NoError(t, g.Do(ctx, "Sweep", succeed))
			require.NoError(t, g.Do(as(ctx, "0", General), ClaimAlone, succeed))
		})
	}
}

func TestA15CallBeyondItsShareWaitsAndIsRefused(t *testing.T) {
	for _, c := range []struct {
		class  Class
		method string
		share  int
	}{{Scan, "ListMessages", 1}, {General, ClaimAlone, 3}, {General, "Settle", 3}, {Lease, "GetQueue", 2}, {Lease, "LiveStats", 3}} {
		synctest.Test(t, func(t *testing.T) {
			g, ctx, began := newGate(10), t.Context(), time.Now()
			require.Equal(t, c.share, fill(as(ctx, "a", c.class), g, c.method), c.method)
			require.NoError(t, g.Do(as(ctx, "b", c.class), c.method, succeed))
			require.ErrorIs(t, g.Do(as(ctx, "a", c.class), c.method, succeed), errRefused)
			require.Equal(t, g.Wait, time.Since(began))
		})
	}
}

func TestPrincipalThatHoldsNothingIsNotBlamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate(10)
		fill(t.Context(), g, "Sweep")
		require.ErrorIs(t, g.Do(as(t.Context(), "a", General), "Cancel", succeed), storage.ErrUnavailable)
	})
}

func TestAbandonedScanDoesNotRun(t *testing.T) {
	left := make(chan struct{})
	close(left)
	g, ctx := newGate(10), With(t.Context(), User{Class: Scan, Abandoned: left})
	require.ErrorIs(t, g.Do(ctx, "ListMessages", succeed), storage.ErrUnavailable)
	require.NoError(t, g.Do(ctx, "QueueStats", succeed), "other callers may wait for the count")
}

// Maintain can run for an hour, and sleeps between its statements.
func TestMaintainLeavesASmallPoolToEnqueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGate(2)
		fill(t.Context(), g, "Maintain")
		require.NoError(t, g.Do(as(t.Context(), "a", General), "Enqueue", succeed))
	})
}

func TestA15LongScanDoesNotPutSharedBatchesLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, ctx := newGate(10), t.Context()
		fill(as(ctx, "a", Scan), g, "ListMessages")
		var claims atomic.Int64
		for i := range 20 {
			go func() {
				for range 1000 {
					_ = g.Do(as(ctx, fmt.Sprint(i), General), ClaimAlone, func() error {
						claims.Add(1)
						<-time.After(time.Millisecond)
						return nil
					})
				}
			}()
		}
		synctest.Wait()
		require.NoError(t, g.Do(ctx, "Enqueue", succeed))
		waitedFor := claims.Load()
		<-time.After(time.Minute) // lets the claims end
		require.Less(t, waitedFor, int64(1000))
	})
}
