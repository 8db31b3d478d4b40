package admin_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func everything() admin.BulkRequest { return admin.BulkRequest{Queue: "q", All: true} }

// rejectAll dead-letters the ready messages of queue "q", and returns their number.
func rejectAll(h *replicatest.Replica, errorText string) int {
	h.T.Helper()
	var settlements []broker.Settlement
	for _, m := range h.Poll("q", "w", api.MaxBatchItems) {
		settlements = append(settlements, broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionDeadLetter, Error: errorText})
	}
	if len(settlements) > 0 {
		require.NoError(h.T, replicatest.ErrorOf(h.Settle(h.T.Context(), access.Caller{}, settlements)))
	}
	return len(settlements)
}

func count(h *replicatest.Replica, statuses ...storage.Status) int64 {
	h.T.Helper()
	res, err := h.Count(h.T.Context(), access.Caller{}, admin.BulkRequest{Queue: "q", Filter: api.Filter{Statuses: statuses}})
	require.NoError(h.T, err)
	return res.Report.Count
}

// slow makes each of a method's calls use up the time of the run's call.
func slow(h *replicatest.Replica, method faults.Method) {
	h.Store.Inject(method, faults.Fault{DelayAfter: 3 * time.Second})
}

// Rules: M2
func TestBulk_RunIgnoresMessagesThatEnterTheStatusAfterItsPreview(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		ctx, anyone := t.Context(), access.Caller{}
		sent, err := h.Enqueue(ctx, anyone, []storage.NewMessage{{Queue: "q", Delay: time.Second}, {Queue: "q"}, {Queue: "q"}})
		require.NoError(t, err)
		h.Poll("q", "w", 1)
		confirmation := func(status storage.Status) admin.BulkRequest {
			req := admin.BulkRequest{Queue: "q", Filter: api.Filter{Statuses: []storage.Status{status}}, All: true, DryRun: true}
			preview, err := h.CancelMessages(ctx, anyone, req)
			require.NoError(t, err)
			req.DryRun = false
			req.MaxMessages = 1
			req.ResumeToken = preview.ResumeToken
			return req
		}
		ready := confirmation(storage.StatusReady)
		running := confirmation(storage.StatusRunning)

		time.Sleep(2 * time.Second)
		res, err := h.CancelMessages(ctx, anyone, ready)
		require.NoError(t, err)
		require.Equal(t, int64(1), res.Count)
		require.False(t, res.Report.LimitReached)
		require.Equal(t, sent.Items[0].Ref, h.Poll("q", "w", 1)[0].Message.Ref, "it was scheduled during the preview")

		res, err = h.CancelMessages(ctx, anyone, running)
		require.NoError(t, err)
		asked := admin.Skipped{Reason: admin.SkipStopRequested, Count: 1, MessageIDs: []string{wireid.Message(sent.Items[1].Ref)}}
		require.Equal(t, []admin.Skipped{asked}, res.Report.Skipped)
	})
}

// Rules: M2
func TestBulk_RunTreatsEachMessageOnce(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		const n = 2*storage.MaxChange + 10
		a.Add(n)
		rejectAll(a, "first")
		a.Add(1) // dies during the run
		slow(a, faults.Redrive)
		slow(b, faults.Redrive)
		req := admin.RedriveRequest{BulkRequest: everything()}
		var counts []int64
		deliveries := 0
		for more := true; more; a, b = b, a {
			res, err := a.Redrive(t.Context(), access.Caller{}, req)
			require.NoError(t, err)
			counts = append(counts, res.Count, res.Report.Count)
			a.Add(1) // arrives during the run
			deliveries += rejectAll(a, "again")
			more = res.More
			req.ResumeToken = res.ResumeToken
		}
		require.Equal(t, []int64{250, 250, 250, 500, 10, n}, counts)
		require.Equal(t, n+4, deliveries)
	})
}

// Rules: M2
func TestBulk_RunSparesTheMessagesThatItUnblocks(t *testing.T) {
	for status, delay := range map[storage.Status]time.Duration{storage.StatusReady: 0, storage.StatusScheduled: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			h := replicatest.New(t)
			ms := slices.Repeat([]storage.NewMessage{{Queue: "q", Delay: delay}}, storage.MaxChange+2)
			ms[0].OrderingKey = "k"
			ms[len(ms)-1].OrderingKey = "k" // blocked, and on another page than its head
			require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, ms)))
			shown := count(h, status)
			req := everything()
			req.Filter.Statuses = []storage.Status{status}
			res, err := h.Purge(t.Context(), access.Caller{}, req)
			require.NoError(t, err)
			require.Equal(t, admin.Report{Count: shown, FractionDone: 1}, res.Report)
			require.EqualValues(t, 1, count(h, status))
		})
	}
}

// Rules: M2
func TestBulk_PurgeCoversADeadLetterAndTheMessagesThatItBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t, func(o *options.Options) { o.QueueDefaults.Ordering = storage.OrderingBlockOnDead })
		ms := slices.Repeat([]storage.NewMessage{{Queue: "q", OrderingKey: "k"}}, 3)
		require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, ms)))
		rejectAll(h, "broken")
		req := everything()
		req.Filter.Statuses = []storage.Status{storage.StatusDead, storage.StatusBlocked}
		res, err := h.Purge(t.Context(), access.Caller{}, req)
		require.NoError(t, err)
		require.Equal(t, admin.Report{Count: 3, FractionDone: 1}, res.Report)
	})
}

// Rules: M2
func TestBulk_PreviewFixesTheMessagesOfTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(8)
		late := h.Take()
		rejectAll(h, "broken")
		req := everything()
		req.Filter.States = []storage.State{storage.StateDead}
		req.DryRun = true
		preview, err := h.Purge(t.Context(), access.Caller{}, req)
		require.NoError(t, err)
		require.EqualValues(t, 7, preview.Count)
		require.Len(t, preview.Report.Sample, 5)

		time.Sleep(time.Second)
		require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(late), Action: storage.ActionDeadLetter}))
		h.Add(1)
		rejectAll(h, "new")
		req.DryRun = false
		req.ResumeToken = preview.ResumeToken
		res, err := h.Purge(t.Context(), access.Caller{}, req)
		require.NoError(t, err)
		require.Equal(t, admin.Report{Count: 7, FractionDone: 1}, res.Report)
		require.EqualValues(t, 2, count(h, storage.StatusDead))
	})
}

// Another replica must give an exact account, whether a response or the result of a commit is lost.
//
// Rules: M2
func TestBulk_AccountSurvivesALostResponse(t *testing.T) {
	const n = 2*storage.MaxChange + 10
	type call = func(*replicatest.Replica, admin.BulkRequest) (admin.BulkResult, error)
	operations := []struct {
		method faults.Method
		setUp  func(*replicatest.Replica)
		call   call
		left   int64 // ready messages
	}{
		{faults.Redrive, func(h *replicatest.Replica) { rejectAll(h, "") }, func(h *replicatest.Replica, r admin.BulkRequest) (admin.BulkResult, error) {
			return h.Redrive(h.T.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: r})
		}, n},
		{faults.Enqueue, func(h *replicatest.Replica) { h.CompleteAll() }, func(h *replicatest.Replica, r admin.BulkRequest) (admin.BulkResult, error) {
			return h.Replay(h.T.Context(), access.Caller{}, r)
		}, n},
		{faults.Purge, func(*replicatest.Replica) {}, func(h *replicatest.Replica, r admin.BulkRequest) (admin.BulkResult, error) {
			return h.Purge(h.T.Context(), access.Caller{}, r)
		}, 0},
		{faults.CancelMessages, func(*replicatest.Replica) {}, func(h *replicatest.Replica, r admin.BulkRequest) (admin.BulkResult, error) {
			return h.CancelMessages(h.T.Context(), access.Caller{}, r)
		}, 0},
		{faults.Reschedule, func(*replicatest.Replica) {}, func(h *replicatest.Replica, r admin.BulkRequest) (admin.BulkResult, error) {
			res, err := h.Reschedule(h.T.Context(), access.Caller{}, admin.RescheduleRequest{BulkRequest: r, Delay: time.Hour})
			return res.BulkResult, err
		}, 0},
	}
	for _, op := range operations {
		for name, fault := range map[string]faults.Fault{
			"response": {},
			"commit":   {After: 1, DropResponse: true},
			"rollback": {After: 1, Refuse: true},
		} {
			t.Run(fmt.Sprint(op.method, " ", name), func(t *testing.T) {
				replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
					a.Add(n)
					op.setUp(a)
					req := everything()
					req.DryRun = true
					preview, err := op.call(a, req)
					require.NoError(t, err)
					req.DryRun = false
					req.ResumeToken = preview.ResumeToken
					a.Store.Inject(op.method, fault)
					_, _ = op.call(a, req)
					time.Sleep(time.Second)
					res, err := op.call(b, req)
					require.NoError(t, err)
					require.EqualValues(t, n, res.Count)
					require.Equal(t, admin.Report{Count: n, FractionDone: 1}, res.Report)
					require.Equal(t, op.left, count(b, storage.StatusReady))
				})
			})
		}
	}
}

// A form that is submitted twice makes two calls with one token at the same time.
//
// Rules: M2
func TestBulk_AccountSurvivesAnOverlappingRetry(t *testing.T) {
	for _, method := range []faults.Method{faults.ListMessages, faults.PutRecord, faults.Purge} {
		replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
			const n = storage.MaxChange + 10
			a.Add(n)
			req := everything()
			req.DryRun = true
			preview, err := a.Purge(t.Context(), access.Caller{}, req)
			require.NoError(t, err)
			req.DryRun = false
			req.ResumeToken = preview.ResumeToken
			want := admin.Report{Count: n, FractionDone: 1}
			a.Store.Inject(method, faults.Fault{Times: 1, OnCall: func() {
				res, err := b.Purge(t.Context(), access.Caller{}, req)
				require.NoError(t, err)
				require.Equal(t, want, res.Report, method)
			}})
			_ = replicatest.RequireReason(t, replicatest.ErrorOf(a.Purge(t.Context(), access.Caller{}, req)), api.ReasonStorageUnavailable)
			res, err := a.Purge(t.Context(), access.Caller{}, req)
			require.NoError(t, err)
			require.Equal(t, want, res.Report, method)
		})
	}
}

// Rules: M2
func TestBulk_AccountNamesSkippedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(4)
		running := h.Take()
		var overtaken storage.Claimed
		h.Store.Inject(faults.Purge, faults.Fault{Times: 1, OnCall: func() { overtaken = h.Take() }})
		res, err := h.Purge(t.Context(), access.Caller{}, everything())
		require.NoError(t, err)
		require.EqualValues(t, 2, res.Count)
		ids := []string{wireid.Message(running.Message.Ref), wireid.Message(overtaken.Message.Ref)}
		require.Equal(t, []admin.Skipped{{Reason: admin.SkipClaimed, Count: 2, MessageIDs: ids}}, res.Report.Skipped)

		h.Add(2)
		ready := everything()
		ready.Filter.Statuses = []storage.Status{storage.StatusReady}
		h.Store.Inject(faults.CancelMessages, faults.Fault{Times: 1, OnCall: func() { overtaken = h.Take() }})
		res, err = h.CancelMessages(t.Context(), access.Caller{}, ready)
		require.NoError(t, err)
		require.EqualValues(t, 1, res.Count)
		require.Equal(t, []admin.Skipped{{Reason: admin.SkipChanged, Count: 1, MessageIDs: []string{wireid.Message(overtaken.Message.Ref)}}}, res.Report.Skipped)

		res, err = h.CancelMessages(t.Context(), access.Caller{}, everything())
		require.NoError(t, err)
		require.Zero(t, res.Count)
		require.Equal(t, admin.SkipStopRequested, res.Report.Skipped[0].Reason)
		require.EqualValues(t, 3, res.Report.Skipped[0].Count)
	})
}

func TestBulk_PostponingMakesNothingEarlier(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		const month = 30 * 24 * time.Hour
		h.Add(1)
		require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionRetry, Delay: time.Hour, HasDelay: true}))
		require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{
			{Queue: "q", Delay: month},
			{Queue: "q", ExpireTime: time.Now().Add(time.Hour)},
		})))
		reschedule := func(req admin.RescheduleRequest) (changed int64, reasons []admin.SkipReason) {
			res, err := h.Reschedule(t.Context(), access.Caller{}, req)
			require.NoError(t, err)
			for _, k := range res.Report.Skipped {
				reasons = append(reasons, k.Reason)
			}
			return res.Count, reasons
		}

		changed, reasons := reschedule(admin.RescheduleRequest{BulkRequest: everything(), Delay: 2 * time.Hour})
		require.EqualValues(t, 1, changed)
		require.Equal(t, []admin.SkipReason{admin.SkipDueLater, admin.SkipWouldExpire}, reasons)

		retrying := everything()
		retrying.Filter.Statuses = []storage.Status{storage.StatusRetrying}
		changed, reasons = reschedule(admin.RescheduleRequest{BulkRequest: retrying})
		require.EqualValues(t, 1, changed)
		require.Empty(t, reasons)
		require.EqualValues(t, 1, count(h, storage.StatusScheduled))

		past := admin.RescheduleRequest{BulkRequest: everything(), AvailableTime: time.Now().Add(-time.Hour)}
		err := replicatest.ErrorOf(h.Reschedule(t.Context(), access.Caller{}, past))
		require.Equal(t, "available_time", replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Field)
		past.AllowEarlier = true
		changed, reasons = reschedule(past)
		require.EqualValues(t, 1, changed)
		require.Equal(t, []admin.SkipReason{admin.SkipAlreadyDue}, reasons)
		require.EqualValues(t, 3, count(h, storage.StatusReady))
	})
}

// Rules: M2
func TestBulk_TokenCarriesNoAuthority(t *testing.T) {
	h := replicatest.New(t)
	h.Add(2)
	h.Fill("other", 1)
	req := everything()
	req.DryRun = true
	preview, err := h.Purge(t.Context(), h.Principal("root", "admin:*"), req)
	require.NoError(t, err)
	req.DryRun = false
	req.ResumeToken = preview.ResumeToken
	_ = replicatest.RequireReason(t, replicatest.ErrorOf(h.Purge(t.Context(), h.Principal("olga", "operator:*"), req)), api.ReasonPermissionDenied)

	otherQueue, otherFilter, truncated := req, req, req
	otherQueue.Queue = "other"
	otherFilter.Filter.Statuses = []storage.Status{storage.StatusReady}
	truncated.ResumeToken = req.ResumeToken[:len(req.ResumeToken)-1]
	foreignIDs := admin.BulkRequest{Queue: "q", ResumeToken: req.ResumeToken}
	foreignIDs.Filter.MessageIDs = []string{wireid.Message(storage.Ref{QueueID: storage.MaxQueueID, Position: 1})}
	for _, err := range []error{
		replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, otherQueue)),
		replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, otherFilter)),
		replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, truncated)),
		replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, foreignIDs)),
		replicatest.ErrorOf(h.CancelMessages(t.Context(), access.Caller{}, req)),
	} {
		require.Equal(t, "resume_token", replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Field)
	}
	require.EqualValues(t, 2, count(h, storage.StatusReady))
}

// Rules: M2
func TestBulk_OnlyAnAdminLearnsAboutPayloads(t *testing.T) {
	h := replicatest.New(t)
	require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", Payload: []byte("secret")})))
	rejectAll(h, "")
	root, operator := h.Principal("root", "admin:q"), h.Principal("olga", "operator:q")
	for _, f := range []api.Filter{{PayloadContains: "secret"}, {Search: "secret", SearchPayload: true}} {
		req := admin.BulkRequest{Queue: "q", Filter: f, DryRun: true}
		calls := func(c access.Caller) []error {
			_, _, listErr := h.ListMessages(t.Context(), c, admin.ListRequest{Queue: "q", Filter: f})
			return []error{
				listErr,
				replicatest.ErrorOf(h.Count(t.Context(), c, req)),
				replicatest.ErrorOf(h.ErrorGroups(t.Context(), c, req)),
				replicatest.ErrorOf(h.Redrive(t.Context(), c, admin.RedriveRequest{BulkRequest: req})),
			}
		}
		require.NoError(t, errors.Join(calls(root)...))
		for _, err := range calls(operator) {
			_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
		}
	}
	previews := func(c access.Caller) []string {
		ms, _, err := h.ListMessages(t.Context(), c, admin.ListRequest{Queue: "q", IncludePreview: true})
		require.NoError(t, err)
		res, err := h.Redrive(t.Context(), c, admin.RedriveRequest{BulkRequest: admin.BulkRequest{Queue: "q", All: true, DryRun: true}})
		require.NoError(t, err)
		return []string{string(ms[0].Preview), string(res.Report.Sample[0].Preview)}
	}
	require.Equal(t, []string{"secret", "secret"}, previews(root))
	require.Equal(t, []string{"", ""}, previews(operator))
}

// Rules: M2
func TestBulk_ErrorGroupsSeparateTasksAndCauses(t *testing.T) {
	h := replicatest.New(t)
	kill := func(task, cause string, n int) {
		for i := range n {
			m := storage.NewMessage{Queue: "q", Attributes: map[string]string{storage.TaskAttribute: task}}
			require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, m)))
			rejectAll(h, fmt.Sprintf("could not charge the customer for order %d: %s", i, cause))
		}
	}
	kill("charge", "gateway timeout", 2)
	kill("charge", "card expired", 3)
	kill("refund", "card expired", 1)
	res, err := h.ErrorGroups(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "q"})
	require.NoError(t, err)
	var rows []string
	for _, g := range res.Groups {
		purged, err := h.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "q", Filter: api.Filter{ErrorGroup: g.ID()}})
		require.NoError(t, err)
		rows = append(rows, fmt.Sprint(g.Count, purged.Count, " ", g.Task, ": ", g.Pattern))
	}
	require.Equal(t, []string{
		"3 3 charge: could not charge the customer for order …: card expired",
		"2 2 charge: could not charge the customer for order …: gateway timeout",
		"1 1 refund: could not charge the customer for order …: card expired",
	}, rows)
}

// lockingStore purges as if another transaction had locked one message.
type lockingStore struct {
	storage.Store

	locked storage.Ref
}

func (s lockingStore) Purge(ctx context.Context, p storage.PurgeParams) (storage.BulkResult, error) {
	state := p.Messages[0].State
	p.Messages = slices.DeleteFunc(slices.Clone(p.Messages), func(m storage.Message) bool { return m.Ref == s.locked || m.State != state })
	if len(p.Messages) == 0 {
		return storage.BulkResult{}, nil
	}
	return s.Store.Purge(ctx, p)
}

// Rules: M2
func TestBulk_LockedMessageDoesNotSpareThoseOfOtherStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(2)
		rejectAll(h, "broken")
		h.Add(1)
		pending := h.Snapshot()[0].Ref
		locking := replicatest.Attach(t, lockingStore{Store: h.Store, locked: pending})
		res, err := locking.Purge(t.Context(), access.Caller{}, everything())
		require.NoError(t, err)
		require.EqualValues(t, 2, res.Count)
		require.Equal(t, []admin.Skipped{{Reason: admin.SkipLocked, Count: 1, MessageIDs: []string{wireid.Message(pending)}}}, res.Report.Skipped)
	})
}

// Rules: M2
func TestBulk_RedriveKeepsItsSpreadAfterTheLimitIsRaised(t *testing.T) {
	const day = 24 * time.Hour
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		h.Add(5)
		rejectAll(h, "broken")
		req := admin.RedriveRequest{BulkRequest: everything(), Spread: 4 * day}
		req.MaxMessages = 1
		res, err := h.Redrive(t.Context(), access.Caller{}, req)
		require.NoError(t, err)
		require.True(t, res.Report.LimitReached)

		req.MaxMessages = 0
		req.ResumeToken = res.ResumeToken
		require.NoError(t, replicatest.ErrorOf(h.Redrive(t.Context(), access.Caller{}, req)))
		ms, _, err := h.ListMessages(t.Context(), access.Caller{}, admin.ListRequest{Queue: "q"})
		require.NoError(t, err)
		var delays []time.Duration
		for i := range ms {
			delays = append(delays, time.Until(ms[i].ReadyTime).Round(day))
		}
		require.Equal(t, []time.Duration{3 * day, 2 * day, day, 0, 0}, delays)
	})
}
