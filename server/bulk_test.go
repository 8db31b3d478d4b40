package server

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

var allDead = &queueboxv1.MessageFilter{States: []queueboxv1.MessageState{queueboxv1.MessageState_MESSAGE_STATE_DEAD}}

// addDead adds n dead messages to queue "q".
func (h *harness) addDead(n int) {
	h.t.Helper()
	for left := n; left > 0; {
		size := min(left, 250)
		req := &queueboxv1.BatchEnqueueRequest{}
		for range size {
			req.Requests = append(req.Requests, &queueboxv1.EnqueueRequest{Queue: "q"})
		}
		_, err := h.BatchEnqueue(h.ctx(), req)
		require.NoError(h.t, err)
		got, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: int32(size)})
		require.NoError(h.t, err)
		settle := &queueboxv1.BatchSettleRequest{}
		for _, m := range got.GetMessages() {
			settle.Items = append(settle.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_DeadLetter{
				DeadLetter: &queueboxv1.DeadLetterRequest{
					Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Error: "broken", ReasonCode: "R",
				},
			}})
		}
		_, err = h.BatchSettle(h.ctx(), settle)
		require.NoError(h.t, err)
		left -= len(got.GetMessages())
	}
}

// redrive repeats the request until the run ends, and returns the last response.
func (h *harness) redrive(req *queueboxv1.RedriveMessagesRequest) *queueboxv1.RedriveMessagesResponse {
	h.t.Helper()
	req.Queue = "q"
	for {
		out, err := h.RedriveMessages(h.ctx(), req)
		require.NoError(h.t, err)
		if !out.GetMore() {
			return out
		}
		req.ResumeToken = out.GetResumeToken()
	}
}

// Rules: O7
func TestBulk_RedriveWakesAWaiter(t *testing.T) {
	h := serve(t)
	const n = 3
	const wakeups = `queuebox_claim_statements_total{cause="wake"}`
	woken := 0
	for range n {
		h.addDead(1)
		wait := h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
		before := h.value(wakeups)
		out := h.redrive(&queueboxv1.RedriveMessagesRequest{Filter: allDead, All: true})
		require.EqualValues(t, 1, out.GetMessageCount())
		next := <-wait
		require.NoError(t, next.err)
		require.Len(t, next.out.GetMessages(), 1)
		woken += h.value(wakeups) - before
		_, err := h.Complete(h.ctx(), completeItem(next.out.GetMessages()[0]).GetComplete())
		require.NoError(t, err)
	}
	require.Positive(t, woken, "the waiter must not depend on the fallback poll")
	require.True(t, containsLine(h.scrape(), `queuebox_redriven_total{queue="q"} 3`))
	require.Contains(t, h.log.String(), "action=RedriveMessages outcome=ok")
	require.NotContains(t, h.log.String(), "broken")
}

// Ready times must be spread evenly even if the redrive takes several storage calls. If
// max_messages truncates the request, the redriven messages still cover the whole period.
func TestRedriveSpread(t *testing.T) {
	h := serve(t)
	const n = 600
	h.addDead(n)
	began := time.Now()
	out := h.redrive(&queueboxv1.RedriveMessagesRequest{Filter: allDead, All: true, SpreadMs: 3_600_000, MaxMessages: n - 1})
	ended := time.Now()
	require.EqualValues(t, n-1, out.GetReport().GetMessageCount())
	require.True(t, out.GetReport().GetLimitReached())
	page := ""
	var times []time.Time
	for {
		res, err := h.ListMessages(h.ctx(), &queueboxv1.ListMessagesRequest{Queue: "q", PageSize: 1000, PageToken: page, Filter: &queueboxv1.MessageFilter{
			States: []queueboxv1.MessageState{queueboxv1.MessageState_MESSAGE_STATE_PENDING},
		}})
		require.NoError(t, err)
		for _, m := range res.GetMessages() {
			times = append(times, m.GetAvailableTime().AsTime())
		}
		if page = res.GetNextPageToken(); page == "" {
			break
		}
	}
	require.Len(t, times, n-1)
	last, first := times[0], times[n-2]
	require.WithinRange(t, first, began.Add(-time.Second), ended.Add(time.Second), "the oldest message is ready now")
	require.InDelta(t, time.Hour.Seconds(), last.Sub(first).Seconds(), 30, "the newest message is ready at the end of the period")
	for i := 1; i < len(times); i++ {
		require.Less(t, times[i-1].Sub(times[i]), 30*time.Second, "gap before message %d", i)
		require.False(t, times[i-1].Before(times[i]), "the order is preserved")
	}
}

func TestBulk_ReturnsPartialResultBeforeDeadline(t *testing.T) {
	need.Slow(t, "processes 2,500 messages")
	for _, method := range []faults.Method{faults.Redrive, faults.Purge} {
		t.Run(method.String(), func(t *testing.T) {
			withFakeClock(t, func(t *testing.T, h *harness) {
				const n = 2500
				h.addDead(n)
				h.faults.Inject(method, faults.Fault{DelayAfter: 400 * time.Millisecond})
				ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
				defer cancel()
				count, more, err := h.bulk(ctx, method, false)
				require.NoError(t, err, "no DEADLINE_EXCEEDED")
				require.True(t, more)
				require.Positive(t, count)
				require.Less(t, count, int64(n))
				h.faults.Clear()
				dry, more, err := h.bulk(h.ctx(), method, true)
				require.NoError(t, err)
				require.False(t, more)
				require.Equal(t, n-count, dry, "the other messages remain")
				rest, more, err := h.bulk(h.ctx(), method, false)
				require.NoError(t, err)
				require.False(t, more)
				require.Equal(t, n-count, rest)
			})
		})
	}
}

func (h *harness) bulk(ctx context.Context, method faults.Method, dryRun bool) (int64, bool, error) {
	if method == faults.Purge {
		out, err := h.PurgeMessages(ctx, &queueboxv1.PurgeMessagesRequest{Queue: "q", Filter: allDead, All: true, DryRun: dryRun})
		return out.GetMessageCount(), out.GetMore(), err
	}
	out, err := h.RedriveMessages(ctx, &queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: allDead, All: true, DryRun: dryRun})
	return out.GetMessageCount(), out.GetMore(), err
}

// A redrive or purge returns an error if its first storage call fails. If a later call fails, it
// returns the number of messages processed so far.
//
// Rules: D3
func TestBulk_ReportsProgressAfterFailure(t *testing.T) {
	for _, method := range []faults.Method{faults.Redrive, faults.Purge} {
		t.Run(method.String(), func(t *testing.T) {
			withFakeClock(t, func(t *testing.T, h *harness) {
				const n = 800
				h.addDead(n)
				before := h.dump()
				h.faults.Inject(method, faults.Fault{Refuse: true})
				_, _, err := h.bulk(h.ctx(), method, false)
				requireReason(t, err, codes.Unavailable, "STORAGE_UNAVAILABLE")
				require.Equal(t, before, h.dump())
				h.faults.Inject(method, faults.Fault{After: 2, Refuse: true})
				count, more, err := h.bulk(h.ctx(), method, false)
				require.NoError(t, err)
				require.True(t, more)
				require.Positive(t, count)
				require.Less(t, count, int64(n))
				require.Contains(t, h.log.String(), "ended early")
				h.faults.Clear()
				rest, more, err := h.bulk(h.ctx(), method, false)
				require.NoError(t, err)
				require.False(t, more)
				require.Equal(t, n-count, rest)
			})
		})
	}
}

func TestBulk_StopsOnDrain(t *testing.T) {
	const n = 600 // three storage calls
	h := serve(t, func(c *Config) { c.DrainTimeout = time.Minute })
	h.addDead(n)
	h.faults.Inject(faults.Redrive, faults.Fault{OnCall: func() {
		h.server.replica.Broker.Drain() // stop also drains, but possibly after this storage call
		go h.stop()
	}})
	count, more, err := h.bulk(h.ctx(), faults.Redrive, false)
	require.NoError(t, err)
	require.True(t, more)
	require.Positive(t, count)
	require.Less(t, count, int64(n))
}

func TestBulk_LimitReachedIsExact(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		h.addDead(10)
		for _, c := range []struct {
			limit int32
			count int64
			left  bool
		}{{9, 9, true}, {10, 10, false}, {11, 10, false}, {0, 10, false}} {
			for _, filter := range []*queueboxv1.MessageFilter{allDead, {ReasonCodes: []string{"R"}}} {
				out := h.redrive(&queueboxv1.RedriveMessagesRequest{Filter: filter, All: filter == allDead, MaxMessages: c.limit, DryRun: true})
				require.Equal(t, c.count, out.GetMessageCount(), fmt.Sprint(c))
				require.Equal(t, c.left, out.GetReport().GetLimitReached(), fmt.Sprint(c))
			}
		}
		out, err := h.PurgeMessages(h.ctx(), &queueboxv1.PurgeMessagesRequest{Queue: "q", Filter: allDead, All: true, MaxMessages: 4})
		require.NoError(t, err)
		require.EqualValues(t, 4, out.GetMessageCount())
		require.True(t, out.GetReport().GetLimitReached())
		out, err = h.PurgeMessages(h.ctx(), &queueboxv1.PurgeMessagesRequest{Queue: "q", Filter: allDead, All: true, MaxMessages: 6})
		require.NoError(t, err)
		require.EqualValues(t, 6, out.GetMessageCount())
		require.False(t, out.GetReport().GetLimitReached())
		require.True(t, containsLine(h.scrape(), `queuebox_purged_total{queue="q"} 10`))
		require.Equal(t, 2, strings.Count(h.log.String(), "action=PurgeMessages outcome=ok"))
	})
}
