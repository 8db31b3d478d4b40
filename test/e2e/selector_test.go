package e2e

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The list, the count, the export, the preview and the action must all cover the messages that a
// filter describes, and no other message may change.
//
// Rules: M2
func TestSelector_RandomFiltersSelectTheSameMessagesEverywhere_Torture(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		s := newSelection(t, db)
		rounds := need.Size(40, 400)
		changed := 0
		for round := range rounds {
			if round%10 == 0 {
				s.queue = fmt.Sprint("q", round)
				s.populate(80)
			}
			changed += s.check(bulkOperations()[round%len(bulkOperations())])
		}
		require.Greater(t, changed, rounds, "the filters must match often enough to show something")
	})
}

// A redrive treats each message once, although a worker keeps rejecting them, so that they match
// its filter again.
//
// Rules: M2
func TestSelector_RandomRedrivesWhileWorkersFailAgain(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		s := newSelection(t, db)
		s.queue = "q"
		s.enqueue(600, false)
		s.rejectUntil(func() bool { return true })
		for round := range 4 {
			before := s.snapshot()
			filter := &queueboxv1.MessageFilter{} // spans several transactions
			if round > 0 {
				filter = s.randomFilter(before, dead)
			}
			want := matching(before, filter, dead)
			done := make(chan struct{})
			var worker sync.WaitGroup
			worker.Go(func() {
				s.rejectUntil(func() bool { return isClosed(done) })
			})
			_, token := s.finish(bulkOperations()[0], filter, true, "")
			report, _ := s.finish(bulkOperations()[0], filter, false, token)
			close(done)
			worker.Wait()
			require.EqualValues(t, len(want), report.GetMessageCount(), "%v", filter)
			require.Empty(t, report.GetSkipped())
			for id, after := range s.snapshot() {
				if slices.Contains(want, id) {
					require.Equal(t, before[id].GetAttempt()+1, after.GetAttempt(), "%v", filter)
				} else {
					require.True(t, proto.Equal(before[id], after), "%v changed %v", filter, after)
				}
			}
		}
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// selection makes random messages and filters for one queue at a time.
type selection struct {
	t     *testing.T
	c     *Client
	rnd   *rand.Rand
	queue string
}

type messagesByID = map[string]*queueboxv1.Message

func newSelection(t *testing.T, db *Database) *selection {
	t.Helper()
	seed := envUint(t, "QUEUEBOX_TEST_SEED", 1)
	t.Log("seed", seed)
	return &selection{t: t, c: db.Start(t).Client(t), rnd: rand.New(rand.NewPCG(seed, 0))}
}

func pickOne[T any](rnd *rand.Rand, list ...T) T { return list[rnd.IntN(len(list))] }

// enqueue adds n messages. Their values differ in case, trailing spaces and SQL wildcards.
func (s *selection) enqueue(n int, withKeysAndDelays bool) {
	req := &queueboxv1.BatchEnqueueRequest{}
	for range n {
		m := &queueboxv1.EnqueueRequest{
			Queue:      s.queue,
			Payload:    fmt.Appendf(nil, pickOne(s.rnd, `{"order": %d}`, "Order %d\x00\xff", "100%% of %d_"), pickOne(s.rnd, 1, 12, 123)),
			Attributes: map[string]string{"tenant": pickOne(s.rnd, "a", "A", "a ", `é"\`)},
		}
		if task := pickOne(s.rnd, "", "mail", "charge"); task != "" {
			m.Attributes["queuebox-task"] = task
		}
		if withKeysAndDelays {
			m.DelayMs = pickOne[int64](s.rnd, 0, 0, 0, 0, 3_600_000, 30*86_400_000)
			m.OrderingKey = pickOne(s.rnd, "", "", "", "", "k", "K")
			m.GroupKey = pickOne(s.rnd, "", "", "g")
			m.BatchKey = pickOne(s.rnd, "", "", "b", "B")
		}
		req.Requests = append(req.Requests, m)
	}
	_, err := s.c.BatchEnqueue(callContext(s.t), req)
	require.NoError(s.t, err)
}

// populate fills the queue with messages of every status that lasts.
func (s *selection) populate(n int) {
	s.enqueue(n, true)
	for _, m := range claim(s.t, s.c, s.queue, int32(n/2), 10*time.Minute) {
		id, token := m.GetMessage().GetMessageId(), m.GetClaimToken()
		var err error
		switch s.rnd.IntN(6) {
		case 0:
			_, err = complete(s.t, s.c, s.queue, m)
		case 1:
			_, err = s.c.Retry(callContext(s.t), &queueboxv1.RetryRequest{
				Queue: s.queue, MessageId: id, ClaimToken: token, DelayMs: new(int64(3_600_000)), Error: "timeout after 3 s",
			})
		case 2: // keeps running
		default:
			_, err = s.c.DeadLetter(callContext(s.t), s.rejection(m))
		}
		require.NoError(s.t, err)
	}
	for _, id := range s.list(&queueboxv1.MessageFilter{States: []queueboxv1.MessageState{pending}})[:3] {
		_, err := s.c.Cancel(callContext(s.t), &queueboxv1.CancelRequest{Queue: s.queue, Target: &queueboxv1.CancelRequest_MessageId{MessageId: id}})
		require.NoError(s.t, err)
	}
}

// rejection derives the error from the message, so that a message always fails in the same way.
func (s *selection) rejection(m *queueboxv1.ClaimedMessage) *queueboxv1.DeadLetterRequest {
	size := len(m.GetMessage().GetPayload())
	req := &queueboxv1.DeadLetterRequest{Queue: s.queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}
	req.Error = fmt.Sprintf("cannot charge order %d: gateway timeout", size)
	if size%2 == 0 {
		req.Error = fmt.Sprintf("cannot charge order %d: card expired", size)
		req.ReasonCode = "CARD"
	}
	return req
}

// rejectUntil dead-letters messages until the queue is empty after stop has returned true.
func (s *selection) rejectUntil(stop func() bool) {
	for {
		last := stop()
		got, err := s.c.Claim(callContext(s.t), &queueboxv1.ClaimRequest{Queue: s.queue, MaxMessages: 200, WaitMs: 20, LeaseMs: 600_000})
		if err == nil && len(got.GetMessages()) > 0 {
			req := &queueboxv1.BatchSettleRequest{}
			for _, m := range got.GetMessages() {
				req.Items = append(req.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_DeadLetter{DeadLetter: s.rejection(m)}})
			}
			_, err = s.c.BatchSettle(callContext(s.t), req)
		} else if err == nil && last {
			return
		}
		if err != nil {
			s.t.Error(err)
			return
		}
	}
}

// export returns the matching messages, and requires that each appears once, oldest first.
func (s *selection) export(f *queueboxv1.MessageFilter) (ids []string, all messagesByID) {
	all = messagesByID{}
	req := &queueboxv1.ExportMessagesRequest{Queue: s.queue, Filter: f}
	for more := true; more; {
		out, err := s.c.Admin.ExportMessages(callContext(s.t), req)
		require.NoError(s.t, err, "%v", f)
		for _, m := range out.GetMessages() {
			ids = append(ids, m.GetMessageId())
			all[m.GetMessageId()] = m
		}
		more = out.GetMore()
		req.ResumeToken = out.GetResumeToken()
	}
	require.IsIncreasing(s.t, ids)
	return ids, all
}

func (s *selection) snapshot() messagesByID {
	_, all := s.export(nil)
	return all
}

// list returns the ids of the matching messages, oldest first.
func (s *selection) list(f *queueboxv1.MessageFilter) (ids []string) {
	req := &queueboxv1.ListMessagesRequest{Queue: s.queue, Filter: f, PageSize: 25}
	for more := true; more; {
		out, err := s.c.Admin.ListMessages(callContext(s.t), req)
		require.NoError(s.t, err, "%v", f)
		for _, m := range out.GetMessages() {
			ids = append(ids, m.GetMessageId())
		}
		req.PageToken = out.GetNextPageToken()
		more = req.GetPageToken() != ""
	}
	slices.Reverse(ids)
	return ids
}

// randomFilter takes up to three conditions from a random message in one of the given states.
func (s *selection) randomFilter(all messagesByID, in ...queueboxv1.MessageState) *queueboxv1.MessageFilter {
	f := &queueboxv1.MessageFilter{}
	candidates := matching(all, f, in...)
	if len(candidates) == 0 {
		return f
	}
	m := all[pickOne(s.rnd, candidates...)]
	optional := func(text string) *string {
		if text == "" {
			return nil
		}
		return &text
	}
	after := func(t *timestamppb.Timestamp) *timestamppb.Timestamp {
		if t == nil {
			return nil
		}
		return timestamppb.New(t.AsTime().Add(time.Millisecond))
	}
	conditions := []func(){
		func() { f.States = append(f.States, m.GetState()) },
		func() { f.Statuses = append(f.Statuses, m.GetStatus()) },
		func() { f.OrderingKey = optional(m.GetOrderingKey()) },
		func() { f.GroupKey = optional(m.GetGroupKey()) },
		func() { f.BatchKey = optional(m.GetBatchKey()) },
		func() { f.Task = optional(m.GetTask()) },
		func() { f.ErrorGroup = optional(m.GetErrorGroup()) },
		func() { f.ErrorContains = optional(m.GetLastError()[len(m.GetLastError())/2:]) },
		func() { f.Attributes = map[string]string{"tenant": m.GetAttributes()["tenant"]} },
		func() { f.PayloadContains = new(pickOne(s.rnd, "rder", "Order 1", "0% of 12", "3_", "%")) },
		func() { f.MinCreateTime = m.GetCreateTime() },
		func() { f.MaxCreateTime = after(m.GetCreateTime()) },
		func() { f.MinFinishTime = m.GetFinishTime() },
		func() { f.MaxFinishTime = after(m.GetFinishTime()) },
		func() { f.MessageIds = []string{m.GetMessageId(), pickOne(s.rnd, slices.Sorted(maps.Keys(all))...)} },
		func() {
			f.Search = new(pickOne(s.rnd, "order 12", "ORDER", "1", "card order", "mail 123"))
			f.SearchPayload = s.rnd.IntN(3) > 0
		},
	}
	for range 1 + s.rnd.IntN(3) {
		pickOne(s.rnd, conditions...)()
	}
	return f
}

// matching returns the ids of the messages in the given states that match f, oldest first.
func matching(all messagesByID, f *queueboxv1.MessageFilter, in ...queueboxv1.MessageState) (ids []string) {
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if amongIfAny(in, all[id].GetState()) && describes(f, all[id]) {
			ids = append(ids, id)
		}
	}
	return ids
}

func amongIfAny[T comparable](list []T, v T) bool { return len(list) == 0 || slices.Contains(list, v) }

// describes follows the API reference, and shares no code with the server.
func describes(f *queueboxv1.MessageFilter, m *queueboxv1.Message) bool {
	equal := func(want, got string) bool { return want == "" || want == got }
	between := func(t, from, until *timestamppb.Timestamp) bool {
		if t == nil {
			return from == nil && until == nil
		}
		return (from == nil || !t.AsTime().Before(from.AsTime())) && (until == nil || t.AsTime().Before(until.AsTime()))
	}
	texts := append(slices.Collect(maps.Values(m.GetAttributes())), m.GetIdempotencyKey(), m.GetOrderingKey(), m.GetGroupKey(), m.GetLastError())
	if f.GetSearchPayload() {
		texts = append(texts, string(m.GetPayload()))
	}
	for word := range strings.FieldsSeq(f.GetSearch()) {
		pattern := "(?i)" + word
		if strings.ContainsAny(word, "123") {
			pattern = `(^|\D)` + word + `(\D|$)`
		}
		if !slices.ContainsFunc(texts, regexp.MustCompile(pattern).MatchString) {
			return false
		}
	}
	return amongIfAny(f.GetStates(), m.GetState()) &&
		amongIfAny(f.GetStatuses(), m.GetStatus()) &&
		amongIfAny(f.GetMessageIds(), m.GetMessageId()) &&
		equal(f.GetOrderingKey(), m.GetOrderingKey()) &&
		equal(f.GetGroupKey(), m.GetGroupKey()) &&
		equal(f.GetBatchKey(), m.GetBatchKey()) &&
		equal(f.GetTask(), m.GetTask()) &&
		equal(f.GetErrorGroup(), m.GetErrorGroup()) &&
		equal(f.GetAttributes()["tenant"], m.GetAttributes()["tenant"]) &&
		strings.Contains(m.GetLastError(), f.GetErrorContains()) &&
		strings.Contains(string(m.GetPayload()), f.GetPayloadContains()) &&
		between(m.GetCreateTime(), f.GetMinCreateTime(), f.GetMaxCreateTime()) &&
		between(m.GetFinishTime(), f.GetMinFinishTime(), f.GetMaxFinishTime())
}

// runResponse is the response of any run.
type runResponse interface {
	GetMore() bool
	GetResumeToken() string
	GetReport() *queueboxv1.RunReport
}

// runCall holds the fields that the requests of all repairs have.
type runCall struct {
	queue, token string
	filter       *queueboxv1.MessageFilter
	all, dryRun  bool
}

// bulkOperation describes one operation that changes messages.
type bulkOperation struct {
	name string
	// states lists the states that the operation applies to.
	states []queueboxv1.MessageState
	call   func(context.Context, *Client, runCall) (runResponse, error)
	// skips, if set, reports whether the operation leaves a matching message alone.
	skips func(*queueboxv1.Message) bool
	// shows reports whether the operation has changed a message.
	shows func(before, after *queueboxv1.Message) bool
}

const (
	pending    = queueboxv1.MessageState_MESSAGE_STATE_PENDING
	processing = queueboxv1.MessageState_MESSAGE_STATE_PROCESSING
	completed  = queueboxv1.MessageState_MESSAGE_STATE_COMPLETED
	cancelled  = queueboxv1.MessageState_MESSAGE_STATE_CANCELLED
)

func bulkOperations() []bulkOperation {
	const postponement = 24 * time.Hour
	type message = queueboxv1.Message
	return []bulkOperation{{
		name:   "redrive",
		states: []queueboxv1.MessageState{dead},
		call: func(ctx context.Context, c *Client, r runCall) (runResponse, error) {
			return c.Admin.RedriveMessages(ctx, &queueboxv1.RedriveMessagesRequest{Queue: r.queue, Filter: r.filter, All: r.all, DryRun: r.dryRun, ResumeToken: r.token})
		},
		shows: func(_, after *message) bool { return after.GetState() == pending },
	}, {
		name:   "postpone",
		states: []queueboxv1.MessageState{pending},
		call: func(ctx context.Context, c *Client, r runCall) (runResponse, error) {
			return c.Admin.RescheduleMessages(ctx, &queueboxv1.RescheduleMessagesRequest{
				Queue: r.queue, Filter: r.filter, All: r.all, DryRun: r.dryRun, ResumeToken: r.token, DelayMs: postponement.Milliseconds(),
			})
		},
		skips: func(m *message) bool { return time.Until(m.GetAvailableTime().AsTime()) > 2*postponement },
		shows: func(before, after *message) bool {
			return after.GetAvailableTime().AsTime().After(before.GetAvailableTime().AsTime())
		},
	}, {
		name:   "replay",
		states: []queueboxv1.MessageState{completed},
		call: func(ctx context.Context, c *Client, r runCall) (runResponse, error) {
			return c.Admin.ReplayMessages(ctx, &queueboxv1.ReplayMessagesRequest{Queue: r.queue, Filter: r.filter, All: r.all, DryRun: r.dryRun, ResumeToken: r.token})
		},
		shows: func(before, after *message) bool { return proto.Equal(before, after) },
	}, {
		name:   "cancel",
		states: []queueboxv1.MessageState{pending, processing},
		call: func(ctx context.Context, c *Client, r runCall) (runResponse, error) {
			return c.Admin.CancelMessages(ctx, &queueboxv1.CancelMessagesRequest{Queue: r.queue, Filter: r.filter, All: r.all, DryRun: r.dryRun, ResumeToken: r.token})
		},
		shows: func(before, after *message) bool {
			return after.GetState() == cancelled || before.GetState() == processing && proto.Equal(before, after)
		},
	}, {
		name:   "purge",
		states: []queueboxv1.MessageState{pending, completed, dead, cancelled},
		call: func(ctx context.Context, c *Client, r runCall) (runResponse, error) {
			return c.Admin.PurgeMessages(ctx, &queueboxv1.PurgeMessagesRequest{Queue: r.queue, Filter: r.filter, All: r.all, DryRun: r.dryRun, ResumeToken: r.token})
		},
		shows: func(_, after *message) bool { return after == nil },
	}}
}

// finish makes the calls of one run, and returns its last report and token.
func (s *selection) finish(op bulkOperation, f *queueboxv1.MessageFilter, dryRun bool, token string) (*queueboxv1.RunReport, string) {
	broad := proto.Equal(f, &queueboxv1.MessageFilter{States: f.GetStates(), Statuses: f.GetStatuses()})
	call := runCall{queue: s.queue, filter: f, all: !broad, dryRun: dryRun, token: token}
	_, err := op.call(callContext(s.t), s.c, call)
	require.Equal(s.t, codes.InvalidArgument, status.Code(err), "%s with the wrong value of all: %v", op.name, f)
	call.all = broad
	for {
		out, err := op.call(callContext(s.t), s.c, call)
		require.NoError(s.t, err, "%s %v", op.name, f)
		call.token = out.GetResumeToken()
		if !out.GetMore() {
			return out.GetReport(), call.token
		}
	}
}

// check applies an operation with a random filter, and returns the number of messages selected.
func (s *selection) check(op bulkOperation) int {
	t := s.t
	before := s.snapshot()
	f := s.randomFilter(before, op.states...)
	about := fmt.Sprint(op.name, " ", f)

	listed := matching(before, f)
	exported, _ := s.export(f)
	count, err := s.c.Admin.CountMessages(callContext(t), &queueboxv1.CountMessagesRequest{Queue: s.queue, Filter: f})
	require.NoError(t, err, about)
	require.Equal(t, listed, s.list(f), about)
	require.Equal(t, listed, exported, about)
	require.EqualValues(t, len(listed), count.GetMessageCount(), about)

	want := slices.DeleteFunc(matching(before, f, op.states...), func(id string) bool { return op.skips != nil && op.skips(before[id]) })
	preview, token := s.finish(op, f, true, "")
	require.EqualValues(t, len(want), preview.GetMessageCount(), about)
	require.Len(t, preview.GetSample(), min(len(want), 5), about)
	for _, m := range preview.GetSample() {
		require.Contains(t, want, m.GetMessageId(), about)
	}

	report, _ := s.finish(op, f, false, token)
	treated := report.GetMessageCount()
	for _, skipped := range report.GetSkipped() {
		if skipped.GetReason() == queueboxv1.SkipReason_SKIP_REASON_STOP_REQUESTED {
			treated += skipped.GetMessageCount()
		}
	}
	require.EqualValues(t, len(want), treated, "%s: %v", about, report)

	after := s.snapshot()
	for id, m := range before {
		if slices.Contains(want, id) {
			require.True(t, op.shows(m, after[id]), "%s left %v as %v", about, m, after[id])
		} else {
			require.True(t, proto.Equal(withoutTurn(m), withoutTurn(after[id])), "%s changed %v to %v", about, m, after[id])
		}
		delete(after, id)
	}
	if op.name == "replay" {
		require.Len(t, after, len(want), about)
	} else {
		require.Empty(t, after, about)
	}
	return len(want)
}

// withoutTurn clears the fields that change when another message of m's key comes or goes.
func withoutTurn(m *queueboxv1.Message) *queueboxv1.Message {
	if m.GetState() != pending || m.GetOrderingKey()+m.GetGroupKey() == "" {
		return m
	}
	m = proto.CloneOf(m)
	m.Blocked = false
	m.Status = 0
	if time.Until(m.GetAvailableTime().AsTime()) < time.Minute {
		m.AvailableTime = nil
	}
	return m
}
