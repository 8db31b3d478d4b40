package dispatch

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// A settlement wakes waiters blocked by max_in_flight. Until then, only fallback polls run.
//
// Rules: L1
func TestLimit_SettlementWakesWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.maxLeases = 1
		d := start(t, f)
		first, second := f.add(0), f.add(0)
		got := <-begin(t.Context(), d, request(0))
		require.Equal(t, first, got.result.Messages[0].Message.Ref.Position)
		waits := begin(t.Context(), d, request(10*time.Second))
		time.Sleep(2500 * time.Millisecond)
		require.LessOrEqual(t, f.scans(), 5, "initial scans and fallback polls")
		f.settle(first)
		d.Settled(storage.Ref{QueueID: 1, Position: first})
		out := <-waits
		require.Equal(t, second, out.result.Messages[0].Message.Ref.Position)
		require.Equal(t, 2500*time.Millisecond, out.took, "woken immediately")
	})
}

// Rules: L1
func TestLimit_SettlementDuringScanIsNotMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.maxLeases = 1
		d := start(t, f)
		first, _ := f.add(0), f.add(0)
		<-begin(t.Context(), d, request(0))
		time.Sleep(emptyTTL) // let the first scan's result expire
		f.slowAfter = 100 * time.Millisecond
		waits := begin(t.Context(), d, request(10*time.Second))
		time.Sleep(50 * time.Millisecond)
		f.settle(first)
		d.Settled(storage.Ref{QueueID: 1, Position: first})
		out := <-waits
		require.Len(t, out.result.Messages, 1)
		require.Equal(t, 200*time.Millisecond, out.took)
	})
}

// A lease granted by another replica fills max_in_flight. The scan result reports when that lease
// expires, and the poller must scan again at that time.
//
// Rules: L1
func TestLimit_RemoteLeaseExpiryWakesWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.maxLeases = 1
		d := start(t, f, func(c *Config) { c.PollInterval = time.Hour; c.MaxWait = time.Hour })
		f.add(0)
		f.leases[77] = time.Now().Add(5 * time.Second)
		out := <-begin(t.Context(), d, request(time.Minute))
		require.Len(t, out.result.Messages, 1)
		require.Equal(t, 5*time.Second, out.took)
		require.Equal(t, 2, f.scans())
	})
}

// The poller scans when the next rate-limit token becomes available. At high rates, it lets several
// tokens accumulate first.
//
// Rules: L2
func TestLimit_RateTokenWakesWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.rate = 2
		d := start(t, f)
		for range 10 {
			f.add(0)
		}
		r := request(10 * time.Second)
		r.Max = 10
		require.Len(t, (<-begin(t.Context(), d, r)).result.Messages, 2, "the initial burst")
		out := <-begin(t.Context(), d, r)
		require.Len(t, out.result.Messages, 1)
		require.Equal(t, 500*time.Millisecond, out.took)
	})
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.rate = 1000
		d := start(t, f)
		for range 2000 {
			f.add(0)
		}
		r := request(10 * time.Second)
		r.Max = 1000
		require.Len(t, (<-begin(t.Context(), d, r)).result.Messages, 1000)
		before := f.scans()
		began := time.Now()
		for got := 0; got < 500; {
			got += len((<-begin(t.Context(), d, r)).result.Messages)
		}
		require.Less(t, time.Since(began), time.Second)
		require.LessOrEqual(t, f.scans()-before, 102, "at most two scans per ten tokens")
	})
}

// An empty result reports which queue limit was reached, even to waiters that were not included in
// a scan.
//
// Rules: C17
func TestLimit_EmptyResultNamesLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.maxLeases = 1
		d := start(t, f)
		f.add(0)
		f.add(0)
		<-begin(t.Context(), d, request(0))
		require.Equal(t, InFlightLimit, (<-begin(t.Context(), d, request(0))).result.Empty)
		one := begin(t.Context(), d, request(300*time.Millisecond))
		synctest.Wait()
		two := begin(t.Context(), d, request(200*time.Millisecond))
		require.Equal(t, InFlightLimit, (<-two).result.Empty)
		require.Equal(t, InFlightLimit, (<-one).result.Empty)
	})
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.rate = 0.01
		d := start(t, f)
		f.add(0)
		f.add(0)
		<-begin(t.Context(), d, request(0))
		require.Equal(t, RateLimit, (<-begin(t.Context(), d, request(200*time.Millisecond))).result.Empty)
		f.mu.Lock()
		f.rate = 0
		f.mu.Unlock()
		<-begin(t.Context(), d, request(0))
		require.Equal(t, NoneReady, (<-begin(t.Context(), d, request(0))).result.Empty)
	})
}

// When a lease ends, other replicas are notified unless the queue is known to be below
// max_in_flight.
//
// Rules: L1
func TestLimit_FreedSlotNotifiesReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.notifications = true
		d := start(t, f)
		synctest.Wait()
		sent := func() int {
			time.Sleep(time.Second)
			f.mu.Lock()
			defer f.mu.Unlock()
			return len(f.sent)
		}
		d.Freed(1)
		require.Equal(t, 1, sent(), "no local poller, so the limit may be reached")
		waits := begin(t.Context(), d, request(10*time.Second))
		synctest.Wait()
		d.Freed(1)
		require.Equal(t, 1, sent(), "the local poller found the queue below its limit")
		f.mu.Lock()
		f.maxLeases = 1
		f.leases[77] = time.Now().Add(5 * time.Second)
		f.mu.Unlock()
		d.Wake(1)
		synctest.Wait()
		d.Freed(1)
		require.Equal(t, 2, sent())
		<-waits
	})
}
