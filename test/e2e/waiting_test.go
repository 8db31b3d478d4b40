package e2e

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// fallbackPolls returns the number of claim statements that the servers ran only because the poll
// interval elapsed. Tests use it to detect missed wake-ups. Every claim statement restarts the
// interval, so the count rises only if a wake-up is missed or the machine stalls.
func fallbackPolls(t *testing.T, servers ...*Server) int {
	t.Helper()
	total := 0
	for _, s := range servers {
		n, ok := s.Metric(t, "queuebox_claim_statements_total", `cause="poll"`)
		require.True(t, ok, "metric not found")
		total += int(n)
	}
	return total
}

// startClaim calls Claim in the background. An error fails the test.
func startClaim(t *testing.T, c *Client, req *queueboxv1.ClaimRequest) <-chan *queueboxv1.ClaimResponse {
	t.Helper()
	ch := make(chan *queueboxv1.ClaimResponse, 1)
	go func() {
		out, err := c.Claim(t.Context(), req)
		if err != nil && t.Context().Err() == nil {
			t.Errorf("claim: %v", err)
		}
		ch <- out
	}()
	return ch
}

// raceEnqueueAndClaim starts a Claim request, enqueues a message after a varying delay and requires
// its delivery. It does this n times. Each request times out sooner than the periodic scan for
// skipped messages would run, so that scan cannot hide a failure.
func raceEnqueueAndClaim(t *testing.T, producer, worker *Client, queue string, n int) {
	t.Helper()
	for i := range n {
		ch := startClaim(t, worker, &queueboxv1.ClaimRequest{Queue: queue, WaitMs: 10_000, LeaseMs: 60_000})
		time.Sleep(time.Duration(i%20) * 200 * time.Microsecond)
		id := enqueue(t, producer, queue, "x")
		a := <-ch
		require.Len(t, a.GetMessages(), 1, "iteration %d", i)
		require.Equal(t, id, a.GetMessages()[0].GetMessage().GetMessageId())
		_, err := complete(t, worker, queue, a.GetMessages()[0])
		require.NoError(t, err)
	}
}

// An enqueue must wake a waiting Claim request. The test detects missed wake-ups by counting how
// often the server had to poll instead.
//
// Rules: W1
func TestWaiting_NoMissedWakeUp(t *testing.T) {
	SQLiteAndPostgres(t, func(t *testing.T, db *Database) {
		s := db.Start(t, "--poll-interval=1s")
		raceEnqueueAndClaim(t, s.Client(t), s.Client(t), "q", 300)
		require.LessOrEqual(t, fallbackPolls(t, s), 6, "missed wake-ups")
	})
}

// Rules: W2
func TestWaiting_EmptyWaitReturnsOK(t *testing.T) {
	SQLiteAndPostgresParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t, "--max-wait=2s").Client(t)
		enqueue(t, c, "q", "x")
		claimOne(t, c, "q", time.Hour)
		empty := func(ctx context.Context, wait time.Duration) time.Duration {
			start := time.Now()
			out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: wait.Milliseconds()})
			require.NoError(t, err, "never DEADLINE_EXCEEDED")
			require.Empty(t, out.GetMessages())
			require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY, out.GetEmptyReason())
			return time.Since(start)
		}
		t.Run("at wait_ms", func(t *testing.T) {
			took := empty(callContext(t), 400*time.Millisecond)
			require.Greater(t, took, 390*time.Millisecond)
		})
		t.Run("at the server's limit", func(t *testing.T) {
			took := empty(callContext(t), time.Hour)
			require.Greater(t, took, 1900*time.Millisecond)
			require.Less(t, took, 10*time.Second)
		})
	})
}

// A timer must wake a waiting Claim request when a message's delay or lease expires. The message
// must not arrive early, and its delivery must not depend on periodic polling.
func TestWaiting_TimersWakeWaiters(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		s := db.Start(t, shortLeases, "--poll-interval=1s")
		c := s.Client(t)
		kinds := map[string]func(t *testing.T, queue string, d time.Duration) (ready time.Time){
			"delayed": func(t *testing.T, queue string, d time.Duration) time.Time {
				t.Helper()
				out, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: queue, DelayMs: d.Milliseconds()})
				require.NoError(t, err)
				return message(t, c, queue, out.GetMessageId()).GetAvailableTime().AsTime()
			},
			"retried": func(t *testing.T, queue string, d time.Duration) time.Time {
				t.Helper()
				enqueue(t, c, queue, "x")
				m := claimSoon(t, c, queue, time.Minute)
				out, err := c.Retry(callContext(t), &queueboxv1.RetryRequest{Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: new(d.Milliseconds())})
				require.NoError(t, err)
				return out.GetAvailableTime().AsTime()
			},
			"released": func(t *testing.T, queue string, d time.Duration) time.Time {
				t.Helper()
				enqueue(t, c, queue, "x")
				m := claimSoon(t, c, queue, time.Minute)
				out, err := c.Release(callContext(t), &queueboxv1.ReleaseRequest{Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: d.Milliseconds()})
				require.NoError(t, err)
				return out.GetAvailableTime().AsTime()
			},
			"lease expired": func(t *testing.T, queue string, d time.Duration) time.Time {
				t.Helper()
				enqueue(t, c, queue, "x")
				return claimSoon(t, c, queue, d).GetLeaseExpireTime().AsTime()
			},
		}
		for name, prepare := range kinds {
			t.Run(name, func(t *testing.T) {
				var (
					mu   sync.Mutex
					late []time.Duration
					wg   sync.WaitGroup
				)
				polls := fallbackPolls(t, s)
				for i := range 9 {
					queue := fmt.Sprintf("%s %d", name, i)
					ready := prepare(t, queue, time.Duration(500+i*40)*time.Millisecond)
					wg.Go(func() {
						out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: queue, WaitMs: 15_000, LeaseMs: 60_000})
						if err != nil || len(out.GetMessages()) != 1 {
							t.Errorf("claim: %v, %v", out, err)
							return
						}
						mu.Lock()
						defer mu.Unlock()
						late = append(late, out.GetServerTime().AsTime().Sub(ready))
					})
				}
				wg.Wait()
				require.Len(t, late, 9)
				require.GreaterOrEqual(t, Percentile(late, 0), time.Duration(0), "C2 C3: delivered before the ready time")
				require.LessOrEqual(t, fallbackPolls(t, s)-polls, 4, "missed wake-ups")
			})
		}

		t.Run("a delayed enqueue sets a timer for an existing waiter", func(t *testing.T) {
			var late []time.Duration
			missed := 0
			for i := range 5 {
				queue := fmt.Sprintf("first %d", i)
				enqueue(t, c, queue, "x")
				claimSoon(t, c, queue, time.Hour)
				ch := startClaim(t, c, &queueboxv1.ClaimRequest{Queue: queue, WaitMs: 15_000, LeaseMs: 60_000})
				eventually(t, "the claim waits", func() bool { return waiting(t, c, queue) == 1 })
				ready := kinds["delayed"](t, queue, 300*time.Millisecond)
				// On a slow machine, the poll interval also elapses before the enqueue has committed.
				polls := fallbackPolls(t, s)
				a := <-ch
				missed += fallbackPolls(t, s) - polls
				require.Len(t, a.GetMessages(), 1)
				late = append(late, a.GetServerTime().AsTime().Sub(ready))
			}
			require.GreaterOrEqual(t, Percentile(late, 0), time.Duration(0))
			require.LessOrEqual(t, missed, 2, "missed wake-ups")
		})
	})
}

// startWaiters spreads n Claim requests over the given queues and ten connections. It returns once
// all of them are waiting. A request whose wait ends is sent again and counted in repeats.
func startWaiters(t *testing.T, s *Server, queues []string, n int, repeats *atomic.Int64) <-chan *queueboxv1.ClaimResponse {
	t.Helper()
	c := s.Client(t)
	for _, q := range queues {
		enqueue(t, c, q, "x")
		claimOne(t, c, q, time.Hour)
	}
	conns := make([]*Client, 10)
	for i := range conns {
		conns[i] = s.Client(t)
	}
	all := make(chan *queueboxv1.ClaimResponse, n)
	for i := range n {
		go func() {
			for ; ; repeats.Add(1) {
				began := time.Now()
				out, err := conns[i%len(conns)].Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: queues[i%len(queues)], WaitMs: 20_000, LeaseMs: 3_600_000})
				if err != nil && t.Context().Err() == nil {
					t.Errorf("claim: %v", err)
				}
				if err != nil || len(out.GetMessages()) > 0 || time.Since(began) < 19*time.Second {
					all <- out
					return
				}
			}
		}()
	}
	eventually(t, "all Claims wait", func() bool {
		sum := 0
		for _, q := range queues {
			sum += waiting(t, c, q)
		}
		return sum == n
	})
	return all
}

// TestWaiting_AThousandWaiters checks that 1,000 Claim requests waiting on empty queues cause few SQL
// statements. It then delivers one message to each request.
func TestWaiting_AThousandWaiters(t *testing.T) {
	SQLiteAndPostgres(t, func(t *testing.T, db *Database) {
		for _, tc := range []struct {
			name   string
			queues int
		}{{"on one queue", 1}, {"on 100 queues", 100}} {
			t.Run(tc.name, func(t *testing.T) {
				s := db.Start(t)
				var queues []string
				for i := range tc.queues {
					queues = append(queues, fmt.Sprintf("%d of %d", i, tc.queues))
				}
				const n = 1000
				var repeats atomic.Int64
				all := startWaiters(t, s, queues, n, &repeats)
				if db.Name == EnginePostgres { // only PostgreSQL counts statements
					t.Run("statements", func(t *testing.T) {
						count := CountStatements(t, db)
						const window = 8 * time.Second
						start := time.Now()
						total, each := count.During(t, func() { time.Sleep(window) })
						took := time.Since(start).Seconds()
						t.Logf("%.1f statements per second: %v", float64(total)/took, each)
						// Each queue is polled at most every 0.98 seconds. Readiness checks and maintenance
						// add up to 11 statements per second. The window can include one more round of both.
						periodic := float64(tc.queues+11) * (took/0.98 + 1)
						// Every 15 to 25 seconds, two statements check each queue for skipped messages.
						probes := float64(2 * tc.queues)
						require.LessOrEqual(t, float64(total), periodic+probes+float64(2*repeats.Load()))
					})
				}
				require.Empty(t, all, "no claim may return while the queue is empty")
				c := s.Client(t)
				var req queueboxv1.BatchEnqueueRequest
				for i := range n {
					req.Requests = append(req.Requests, &queueboxv1.EnqueueRequest{Queue: queues[i%len(queues)]})
				}
				_, err := c.BatchEnqueue(callContext(t), &req)
				require.NoError(t, err)
				seen := map[string]bool{}
				for range n {
					select {
					case a := <-all:
						require.Len(t, a.GetMessages(), 1)
						seen[a.GetMessages()[0].GetMessage().GetMessageId()] = true
					case <-time.After(time.Minute):
						require.FailNow(t, "a waiting claim received no message")
					}
				}
				require.Len(t, seen, n)
			})
		}
	})
}

func TestWaiting_WaitersOverTheLimitAreRefused(t *testing.T) {
	SQLiteAndPostgresParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t, "--max-waiters=2").Client(t)
		enqueue(t, c, "q", "x")
		claimOne(t, c, "q", time.Hour)
		var chans []<-chan *queueboxv1.ClaimResponse
		for i := range 2 {
			chans = append(chans, startClaim(t, c, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000}))
			eventually(t, "the waiter has arrived", func() bool { return waiting(t, c, "q") == i+1 })
		}
		_, err := c.Claim(callContext(t), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
		RequireStatus(t, err, overloaded)
		enqueueMany(t, c, "q", 2)
		for _, ch := range chans {
			require.Len(t, (<-ch).GetMessages(), 1)
		}
	})
}

// keepClaiming waits for messages like an idle worker, until a call fails or the test ends.
func keepClaiming(t *testing.T, c *Client, req *queueboxv1.ClaimRequest) {
	t.Helper()
	req.WaitMs = 20_000
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for err := error(nil); err == nil; {
			req.ClaimId = newClaimID()
			_, err = c.Claim(t.Context(), req)
		}
	})
}
