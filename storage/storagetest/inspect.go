package storagetest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// inspectTests covers GetMessage, ListMessages and QueueStats.
func inspectTests() []testCase {
	return []testCase{
		{name: "stats_count_every_state", clocks: settable, run: queueStats},
		{name: "get_in_every_state", clocks: settable, run: messageStates},
		{name: "S8_unknown_message", clocks: bothClocks, run: messageUnknown},
		{name: "list_is_newest_first", clocks: settable, run: listNewestFirst},
		{name: "list_filters", clocks: settable, run: listFilters},
		{name: "pages_are_stable_under_writes", clocks: settable, run: listStable},
		{name: "list_loads_payload_on_request", clocks: bothClocks, run: listPayload},
	}
}

func messageStates(t *testing.T, e *env) {
	created := e.now
	ref := e.enqueueOne(t, payload([]byte("body")), idempotent("key", "content"), maxAttempts(5))
	m := e.get(t, ref)
	sameTime(t, created, m.CreateTime, "create time")
	sameTime(t, created, m.ReadyTime, "ready time")
	m.CreateTime, m.ReadyTime = time.Time{}, time.Time{}
	if len(m.Attributes) == 0 {
		m.Attributes = nil
	}
	if len(m.Result) == 0 {
		m.Result = nil
	}
	require.Equal(t, storage.Message{
		Ref: ref, IdempotencyKey: "key", Payload: []byte("body"), PayloadBytes: 4, MaxAttempts: 5, State: storage.StatePending,
	}, m)

	e.claimOneAs(t, "A", 10*time.Second)
	m = e.get(t, ref)
	require.Equal(t, storage.StateProcessing, m.State)
	require.EqualValues(t, 1, m.Attempt)
	require.Equal(t, "A", m.WorkerID)
	sameTime(t, e.now.Add(10*time.Second), m.LeaseEnd, "lease end")
	e.advance(t, 11*time.Second)
	m = e.get(t, ref)
	require.Equal(t, storage.StateProcessing, m.State, "lease expiry does not change the stored state")
	c := e.claimOneAs(t, "B", 10*time.Second)
	require.Equal(t, "B", e.get(t, ref).WorkerID)
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, storage.ActionRetry))[0].Status)
	m = e.get(t, ref)
	require.Equal(t, storage.StatePending, m.State)
	require.EqualValues(t, 2, m.Attempt)
	require.Equal(t, "B", m.WorkerID, "the worker that last held it")
	require.True(t, m.LeaseEnd.IsZero(), "no lease")
	require.Equal(t, storage.DeadReasonNone, m.DeadReason)
}

func messageUnknown(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	other := e.newQueue(t, settings())
	for _, unknown := range []storage.Ref{
		{},
		{QueueID: e.queue.ID},
		{QueueID: e.queue.ID, Position: -1},
		{QueueID: e.queue.ID, Position: ref.Position + 1<<40},
		{QueueID: 1 << 30, Position: ref.Position},
		{QueueID: -1, Position: ref.Position},
		{QueueID: other.ID, Position: ref.Position},
	} {
		_, err := e.store.GetMessage(t.Context(), unknown, true)
		require.ErrorIs(t, err, storage.ErrMessageNotFound, "%v", unknown)
	}
}

// list calls ListMessages for every page and returns all of the messages.
func (e *env) list(t require.TestingT, p storage.ListMessagesParams) []storage.Message {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	p.QueueID = e.queue.ID
	var all []storage.Message
	for range 10000 {
		res, err := e.store.ListMessages(contextOf(t), p)
		require.NoError(t, err, "list messages")
		require.LessOrEqual(t, len(res.Messages), p.Limit)
		all = append(all, res.Messages...)
		if res.Next == 0 {
			return all
		}
		require.NotEmpty(t, res.Messages, "only the last page may be empty")
		require.Equal(t, res.Messages[len(res.Messages)-1].Ref.Position, res.Next)
		p.Before = res.Next
	}
	require.FailNow(t, "paging did not terminate")
	return nil
}

func messageRefs(ms []storage.Message) []storage.Ref {
	refs := []storage.Ref{}
	for _, m := range ms {
		refs = append(refs, m.Ref)
	}
	return refs
}

// newest returns refs reversed, which is the order that ListMessages uses.
func newest(refs ...storage.Ref) []storage.Ref {
	out := append([]storage.Ref{}, refs...)
	slices.Reverse(out)
	return out
}

func listNewestFirst(t *testing.T, e *env) {
	require.Empty(t, e.list(t, storage.ListMessagesParams{Limit: 10}))
	e.withQueue(e.newQueue(t, settings())).enqueueN(t, 3)
	refs := e.enqueueN(t, 23)
	for i, c := range e.claimN(t, 15) {
		if i < 12 {
			require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, actions[i%4].action))[0].Status)
		}
	}
	for _, limit := range []int{1, 2, 5, 22, 23, 24, 1000} {
		got := e.list(t, storage.ListMessagesParams{Limit: limit, Payload: true})
		require.Equal(t, newest(refs...), messageRefs(got), "pages of %d", limit)
		for _, m := range got {
			require.Equal(t, e.get(t, m.Ref), m, "ListMessages must agree with GetMessage")
		}
	}
}

func listFilters(t *testing.T, e *env) {
	t0 := e.now
	pending := e.enqueueOne(t)
	delayed := e.enqueueOne(t, delay(time.Hour), priority(-1))
	e.advance(t, time.Second)
	t1 := e.now
	completed := e.enqueueOne(t, priority(9))
	e.complete(t, e.claimOneAs(t, "worker-1", time.Hour))
	rejected := e.enqueueOne(t, priority(9))
	s := settlement(e.claimOneAs(t, "worker-2", time.Hour), storage.ActionDeadLetter)
	s.ReasonCode, s.Error = "MALFORMED", `50% of "x_y" is 'wrong'`
	e.settle(t, s)
	e.advance(t, time.Second)
	t2 := e.now
	exhausted := e.enqueueOne(t, priority(9), maxAttempts(1))
	s = settlement(e.claimOneAs(t, "worker-1", time.Hour), storage.ActionRetry)
	s.Error = "Timeout"
	require.Equal(t, storage.OutcomeDead, e.settle(t, s)[0].Outcome)
	leased := e.enqueueOne(t, priority(9))
	require.Equal(t, leased, e.claimOneAs(t, "worker-2", time.Hour).Message.Ref)
	retried := e.enqueueOne(t, priority(9))
	s = settlement(e.claimOneAs(t, "worker-1", time.Hour), storage.ActionRetry)
	s.Delay, s.Error = time.Hour, "timeout, again"
	require.Equal(t, retried, s.Ref)
	e.settle(t, s)
	e.advance(t, time.Second)

	states := func(ss ...storage.State) storage.ListMessagesParams { return storage.ListMessagesParams{States: ss} }
	for name, c := range map[string]struct {
		p    storage.ListMessagesParams
		want []storage.Ref
	}{
		"pending":    {states(storage.StatePending), newest(pending, delayed, retried)},
		"processing": {states(storage.StateProcessing), newest(leased)},
		"completed":  {states(storage.StateCompleted), newest(completed)},
		"dead":       {states(storage.StateDead), newest(rejected, exhausted)},
		"cancelled":  {states(storage.StateCancelled), newest()},
		"two states": {states(storage.StateDead, storage.StateProcessing), newest(rejected, exhausted, leased)},
		"all states": {
			states(storage.StatePending, storage.StateProcessing, storage.StateCompleted, storage.StateDead, storage.StateCancelled),
			newest(pending, delayed, completed, rejected, exhausted, leased, retried),
		},
		"rejected": {storage.ListMessagesParams{DeadReasons: []storage.DeadReason{storage.DeadReasonRejected}}, newest(rejected)},
		"two dead reasons": {
			storage.ListMessagesParams{DeadReasons: []storage.DeadReason{storage.DeadReasonRejected, storage.DeadReasonAttemptsExhausted}},
			newest(rejected, exhausted),
		},
		"unused dead reason":            {storage.ListMessagesParams{DeadReasons: []storage.DeadReason{storage.DeadReasonExpired}}, newest()},
		"a reason code":                 {storage.ListMessagesParams{ReasonCodes: []string{"other", "MALFORMED"}}, newest(rejected)},
		"reason code is case sensitive": {storage.ListMessagesParams{ReasonCodes: []string{"malformed"}}, newest()},
		"an error text":                 {storage.ListMessagesParams{ErrorContains: "imeout"}, newest(exhausted, retried)},
		"error text is case sensitive":  {storage.ListMessagesParams{ErrorContains: "Timeout"}, newest(exhausted)},
		"a percent sign":                {storage.ListMessagesParams{ErrorContains: "50% of"}, newest(rejected)},
		"percent is not a wildcard":     {storage.ListMessagesParams{ErrorContains: "5%of"}, newest()},
		"an underscore":                 {storage.ListMessagesParams{ErrorContains: "x_y"}, newest(rejected)},
		"underscore is not a wildcard":  {storage.ListMessagesParams{ErrorContains: "t_meout"}, newest()},
		"quotes":                        {storage.ListMessagesParams{ErrorContains: `is 'wrong'`}, newest(rejected)},
		"a worker":                      {storage.ListMessagesParams{WorkerID: "worker-2"}, newest(rejected, leased)},
		"from a create time":            {storage.ListMessagesParams{MinCreateTime: t1}, newest(completed, rejected, exhausted, leased, retried)},
		"before a create time":          {storage.ListMessagesParams{MaxCreateTime: t1}, newest(pending, delayed)},
		"between create times":          {storage.ListMessagesParams{MinCreateTime: t1, MaxCreateTime: t2}, newest(completed, rejected)},
		"at the first tick":             {storage.ListMessagesParams{MinCreateTime: t0, MaxCreateTime: t0.Add(e.tick)}, newest(pending, delayed)},
		"positions": {
			storage.ListMessagesParams{Refs: []storage.Ref{leased, pending, completed, {QueueID: e.queue.ID, Position: 1 << 60}}},
			newest(pending, completed, leased),
		},
		"an error group": {
			storage.ListMessagesParams{ErrorGroup: storage.ErrorGroup{Reason: storage.DeadReasonRejected, Code: "MALFORMED", Pattern: "… of … is …"}.ID()},
			newest(rejected),
		},
		"a group without a code": {
			storage.ListMessagesParams{ErrorGroup: storage.ErrorGroup{Reason: storage.DeadReasonRejected, Pattern: "… of … is …"}.ID()},
			newest(),
		},
		"combined filters": {
			storage.ListMessagesParams{
				States: []storage.State{storage.StateDead, storage.StatePending}, ErrorContains: "imeout", WorkerID: "worker-1", MinCreateTime: t2,
				Refs: []storage.Ref{exhausted, rejected},
			},
			newest(exhausted),
		},
		"a state and a dead reason": {
			storage.ListMessagesParams{
				States: []storage.State{storage.StatePending}, DeadReasons: []storage.DeadReason{storage.DeadReasonRejected},
			},
			newest(),
		},
	} {
		for _, limit := range []int{1, 100} {
			c.p.Limit = limit
			require.Equal(t, c.want, messageRefs(e.list(t, c.p)), "%s, pages of %d", name, limit)
		}
	}
}

func listStable(t *testing.T, e *env) {
	refs := e.enqueueN(t, 30)
	p := storage.ListMessagesParams{QueueID: e.queue.ID, Limit: 7}
	var got []storage.Ref
	for page := 0; ; page++ {
		res, err := e.store.ListMessages(t.Context(), p)
		require.NoError(t, err)
		got = append(got, messageRefs(res.Messages)...)
		if res.Next == 0 {
			break
		}
		p.Before = res.Next
		// Enqueue, claim and settle messages between ListMessages calls.
		e.enqueueN(t, 3)
		cs := e.claimN(t, 2)
		e.complete(t, cs[0])
		require.Equal(t, storage.ItemApplied, e.settle(t, settlement(cs[1], storage.ActionDeadLetter))[0].Status)
	}
	require.Equal(t, newest(refs...), got, "each old message on exactly one page")
}

func listPayload(t *testing.T, e *env) {
	e.enqueueN(t, 3, payload([]byte("body")))
	cs := e.claimAs(t, "A", 2, time.Hour)
	e.complete(t, cs[0])
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(cs[1], storage.ActionDeadLetter))[0].Status)
	for _, m := range e.list(t, storage.ListMessagesParams{Limit: 10}) {
		require.Nil(t, m.Payload)
		require.Empty(t, m.Result, "a result can be as large as a payload")
		require.EqualValues(t, 4, m.PayloadBytes)
	}
	for _, m := range e.list(t, storage.ListMessagesParams{Limit: 10, Payload: true}) {
		require.Equal(t, []byte("body"), m.Payload)
		require.Equal(t, m.State == storage.StateCompleted, string(m.Result) == "result")
	}
}

func queueStats(t *testing.T, e *env) {
	stats := func() storage.QueueStats {
		t.Helper()
		s, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
		require.NoError(t, err)
		sameTime(t, e.now, s.AsOf, "as of")
		if !s.OldestReady.IsZero() {
			require.Equal(t, time.UTC, s.OldestReady.Location())
		}
		s.AsOf, s.OldestClaim = time.Time{}, time.Time{}
		return s
	}
	require.Equal(t, storage.QueueStats{}, stats(), "an empty queue")
	e.withQueue(e.newQueue(t, settings())).enqueueN(t, 3) // another queue is not counted
	e.enqueueN(t, 10)
	oldest := e.now
	e.advance(t, time.Second)
	e.enqueueN(t, 2, delay(time.Minute))
	require.Equal(t, storage.QueueStats{Ready: 10, Scheduled: 2, OldestReady: oldest}, stats())

	short := e.claimAs(t, "A", 2, 10*time.Second)
	long := e.claimAs(t, "A", 5, time.Hour)
	require.Equal(t, storage.QueueStats{Ready: 3, Scheduled: 2, Running: 7, OldestReady: oldest}, stats())
	e.complete(t, long[0])
	e.complete(t, long[1])
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(long[2], storage.ActionDeadLetter))[0].Status)
	retry := settlement(long[3], storage.ActionRetry)
	retry.Delay = time.Minute
	require.Equal(t, storage.ItemApplied, e.settle(t, retry)[0].Status)
	require.Equal(t, storage.QueueStats{Ready: 3, Scheduled: 2, Retrying: 1, Running: 3, Completed: 2, Dead: 1, OldestReady: oldest}, stats())
	e.advance(t, 10*time.Second)
	require.Equal(t, storage.QueueStats{Ready: 3, Scheduled: 2, Retrying: 1, Running: 1, LeaseExpired: 2, Completed: 2, Dead: 1, OldestReady: oldest}, stats())
	require.Len(t, e.claimAs(t, "B", 5, time.Hour), 5, "three ready and two expired")
	require.Equal(t, storage.QueueStats{Scheduled: 2, Retrying: 1, Running: 6, Completed: 2, Dead: 1}, stats())
	require.Equal(t, storage.ItemLost, e.settle(t, settlement(short[0], storage.ActionComplete))[0].Status)
	e.advance(t, time.Minute)
	s := stats()
	require.EqualValues(t, 3, s.Ready, "due messages count as ready before a claim moves them")
	require.Zero(t, s.Delayed())
	sameTime(t, oldest.Add(time.Second+time.Minute), s.OldestReady, "the oldest ready time")
}
