package relay

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

const (
	brokenSource    = `sources: {in: {mem: {webhook: true}, topic: body.wrong}}`
	correctedSource = `sources: {in: {mem: {webhook: true}}}`
)

// keep sends webhooks whose body and delivery id are the given texts, and requires that the source
// rejects and keeps them.
func (r *testReplica) keep(ids ...string) {
	r.t.Helper()
	for _, id := range ids {
		_, err := r.source("in").Accept(r.t.Context(), &Event{DeliveryID: id, Body: []byte(id)})
		require.ErrorAs(r.t, err, new(*Rejection))
	}
}

// keptBody returns the body in the payload of a rejected event.
func keptBody(payload []byte) string {
	_, body, _ := strings.Cut(string(payload), "\n")
	return body
}

// replayAll replays the rejected events of the queue "in" as the command does.
func (r *testReplica) replayAll() (map[string]int64, error) {
	sum := map[string]int64{}
	for res := (api.RejectedReplayResult{More: true}); res.More; {
		var err error
		if res, err = r.replayRejected(r.t.Context(), access.Caller{}, api.RejectedReplay{Queue: "in", ResumeToken: res.ResumeToken}); err != nil {
			return sum, err
		}
		for outcome, n := range res.Outcomes {
			sum[outcome] += n
		}
	}
	return sum, nil
}

func (r *testReplica) replayWith(config string) map[string]int64 {
	r.t.Helper()
	require.NoError(r.t, r.Reload(r.t.Context(), r.mustParse(config)))
	sum, err := r.replayAll()
	require.NoError(r.t, err)
	return sum
}

func (r *testReplica) problems(queue string) (problems []diagnosis.QueueFinding) {
	r.t.Helper()
	x, err := r.diagnoser.ExplainQueue(r.t.Context(), access.Caller{}, queue)
	require.NoError(r.t, err)
	for _, f := range x.Findings {
		if f.Problem {
			problems = append(problems, f)
		}
	}
	return problems
}

// problemSeries returns the cause and queue of each series of queuebox_problem that is not zero.
func (r *testReplica) problemSeries() (series []string) {
	r.t.Helper()
	for range 2 { // the first scrape starts the counts that the second reports
		advance(time.Minute)
		families, err := r.registry.Gather()
		require.NoError(r.t, err)
		series = nil
		for _, family := range families {
			for _, m := range family.GetMetric() {
				if family.GetName() == "queuebox_problem" && m.GetGauge().GetValue() > 0 {
					series = append(series, m.GetLabel()[0].GetValue()+" "+m.GetLabel()[1].GetValue())
				}
			}
		}
	}
	return series
}

func TestRejected_ReplayKeepsOrderAndIdentity(t *testing.T) {
	withRelay(t, brokenSource, func(t *testing.T, r *testReplica) {
		r.keep("1", "2", "2", "3", "4", "5", "6")
		require.Len(t, r.messages("in.rejected"), 6, "a retry is kept once")
		require.Equal(t, 1, strings.Count(r.logged(), "kept a rejected event in queue in.rejected"))

		const partly = `sources: {in: {mem: {webhook: true}, filter: body != 6, transform: 'body % 2 == 1 ? body.odd : body'}}`
		require.NoError(t, r.Reload(t.Context(), r.mustParse(partly)))
		for id, body := range map[string]string{"2": "2", "4": "40"} { // the sender has sent two events again
			_, err := r.source("in").Accept(t.Context(), &Event{DeliveryID: id, Body: []byte(body)})
			require.NoError(t, err)
		}
		require.Equal(t, map[string]int64{"duplicate": 2, "filtered": 1, "rejected": 3}, r.replayWith(partly))
		first := r.messages("in.rejected")[0]
		require.Equal(t, storage.StateDead, first.State)
		require.Contains(t, first.LastError, "sources.in.transform")

		r.keep("7")
		require.Equal(t, map[string]int64{"stored": 4}, r.replayWith(correctedSource))
		require.Equal(t, []string{"1", "3", "5", "7"}, r.payloads("in")[2:])
		require.Empty(t, r.replayWith(correctedSource))
		status, err := r.source("in").Accept(t.Context(), &Event{DeliveryID: "3"})
		require.NoError(t, err)
		require.Equal(t, StatusDuplicate, status)
	})
}

func TestRejected_EventIsNotAcknowledgedUnlessItIsKept(t *testing.T) {
	withRelay(t, brokenSource, func(t *testing.T, r *testReplica) {
		r.store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
		_, err := r.source("in").Accept(t.Context(), &Event{DeliveryID: "1"})
		require.Equal(t, api.ReasonStorageUnavailable, reasonOf(err))
	})
}

func TestRejected_OnlyRetriesAreKeptOnce(t *testing.T) {
	const config = `sources: {a: {queue: in, mem: {webhook: true}, topic: body.x}, b: {queue: in, mem: {}, topic: body.x}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		want := 0
		for i, tt := range []struct {
			source, id, body, header string
			kept                     int
		}{
			{"a", "1", "x", "1", 1},
			{"a", "1", "x", "2", 0},
			{"a", "1", "y", "1", 1},
			{"b", "1", "x", "1", 1},
			{"a", "", "x", "1", 1},
			{"a", "", "x", "1", 0},
			{"a", "", "x", "2", 1},
			{"b", "", "x", "1", 1},
			{"b", "", "x", "1", 1},
		} {
			e := Event{DeliveryID: tt.id, Body: []byte(tt.body), Headers: map[string]string{"x-n": tt.header}}
			require.NoError(t, r.source(tt.source).Store(t.Context(), []Event{e}))
			want += tt.kept
			require.Len(t, r.messages("in.rejected"), want, i)
		}
		// Source b is missing, as on a replica that has an old configuration.
		require.Equal(t, map[string]int64{"stored": 3, "duplicate": 1, "rejected": 3},
			r.replayWith(`sources: {a: {queue: in, mem: {webhook: true}, idempotency-key: 'string(raw) + headers["x-n"]'}, b: {mem: {}}}`))
		require.Empty(t, r.messages("b"))
		require.Equal(t, map[string]int64{"stored": 3}, r.replayWith(`sources: {b: {queue: in, mem: {}}}`))
	})
}

func TestRejected_KeptEventRoundTripsWithoutCredentials(t *testing.T) {
	withRelay(t, ``, func(t *testing.T, r *testReplica) {
		const config = `sources: {in: {mem: {token: {env: SECRET}}, filter: body.wrong, keep-headers: [x-page-token]}}`
		r = startReplica(t, r.store, config, func(c *options.Options) { c.MaxPayloadBytes = 200_000 })
		const odd = "\x00\xff\"\\\n é"
		many := map[string]string{"content-encoding": odd, "x-page-token": "kept", "x-author": "", odd: odd}
		for i := range 100 {
			many[strconv.Itoa(i)] = "v"
		}
		want := []Event{
			{Body: []byte(odd), ContentType: odd, Headers: many, Topic: odd, Key: odd, EmptyKey: true, Tombstone: true, DeliveryID: odd, BrokerID: odd},
			{Body: make([]byte, 200_000), Headers: many},
			{Body: []byte("a\nb"), Headers: map[string]string{"large": strings.Repeat("\n.", 30_000)}},
		}
		require.NoError(t, r.source("in").Store(t.Context(), want))
		credentials := map[string]string{"x-other": "a " + testSecret, "authorization": "private", "cookie": "private"}
		require.NoError(t, r.source("in").Store(t.Context(), []Event{{Body: []byte("x"), Headers: credentials}}))
		want = append(want, Event{Body: []byte("x"), Headers: map[string]string{}})
		kept := r.messages("in.rejected")
		require.Len(t, kept, len(want))
		for i := range kept {
			got, rejection := restore(&kept[i])
			require.Nil(t, rejection)
			require.Equal(t, want[i], *got, i)
		}
	})
}

func TestRejected_TruncatedForgedAndInvalidEventsAreNotReplayed(t *testing.T) {
	const config = `sources: {in: {mem: {}}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		require.NoError(t, r.source("in").Store(t.Context(), []Event{{Body: make([]byte, 1001)}, {ContentType: "\xff"}}))
		genuine := r.messages("in.rejected")[1]
		forged := storage.NewMessage{Queue: "in.rejected", Payload: []byte("{}\n"), Attributes: map[string]string{"source": "in"}, IdempotencyKey: genuine.IdempotencyKey + "0"}
		_, err := r.broker.EnqueueOne(t.Context(), access.Caller{Principal: auth.Unrestricted("tenant")}, forged)
		require.ErrorContains(t, err, "reserved")
		forged.IdempotencyKey = ""
		r.add("in.rejected", forged)

		require.Equal(t, map[string]int64{"rejected": 3}, r.replayWith(config))
		require.Empty(t, r.messages("in"))
		for i, want := range []string{"only a part", "content_type", "no source stored"} {
			require.Contains(t, r.messages("in.rejected")[i].LastError, want)
		}
	})
}

func TestRejected_ReplaySurvivesInterruptionsAndOtherReplicas(t *testing.T) {
	withRelay(t, brokenSource, func(t *testing.T, old *testReplica) {
		var want []string
		for i := range 20 {
			want = append(want, fmt.Sprint("event ", i))
		}
		old.keep(want...)
		a, b := startReplica(t, old.store, correctedSource), startReplica(t, old.store, correctedSource)
		res, err := old.replayRejected(t.Context(), access.Caller{}, api.RejectedReplay{Queue: "in", MaxMessages: 5})
		require.NoError(t, err)
		require.Equal(t, map[string]int64{"rejected": 5}, res.Outcomes)
		require.True(t, res.More)
		// This claim stands for a replay that crashed.
		crashed, err := old.broker.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "in.rejected"})
		require.NoError(t, err)
		require.Len(t, crashed.Messages, 1)

		for res = (api.RejectedReplayResult{}); res.Count == 0; {
			res, err = a.replayRejected(t.Context(), access.Caller{}, api.RejectedReplay{Queue: "in", MaxMessages: 1, ResumeToken: res.ResumeToken})
			require.NoError(t, err)
		}
		require.Equal(t, want[:1], a.payloads("in"))

		a.store.Inject(faults.Settle, faults.Fault{DropResponse: true, Times: 1})
		var wg sync.WaitGroup
		for _, r := range []*testReplica{a, b} {
			wg.Go(func() { _, _ = r.replayAll() })
		}
		wg.Wait()
		require.Equal(t, want, a.payloads("in"))
	})
}

func TestRejected_ReplayStopsAtAFullQueue(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {webhook: true}, topic: body.wrong, queue-settings: {max-messages: 2}}}`, func(t *testing.T, r *testReplica) {
		r.keep("1", "2", "3")
		require.NoError(t, r.Reload(t.Context(), r.mustParse(correctedSource)))
		sum, err := r.replayAll()
		require.Equal(t, api.ReasonQueueFull, reasonOf(err))
		require.Equal(t, map[string]int64{"stored": 2}, sum)
		require.Equal(t, storage.StatePending, r.messages("in.rejected")[2].State)
	})
}

func TestRejected_OnlyThePayloadHasHeaders(t *testing.T) {
	withRelay(t, brokenSource, func(t *testing.T, r *testReplica) {
		headers := map[string]string{"x-origin-verify": "private", "x-webhook-key": "private", "x-original-uri": "/hook?token=private"}
		body := strings.Repeat("x", int(r.MaxPayloadBytes))
		_, err := r.source("in").Accept(t.Context(), &Event{DeliveryID: "1", Body: []byte(body), Headers: headers})
		require.ErrorAs(t, err, new(*Rejection))
		m := r.only("in.rejected")
		require.Equal(t, 3, strings.Count(string(m.Payload), "private"))
		m.Payload = nil
		require.NotContains(t, fmt.Sprint(m), "private")

		require.Equal(t, map[string]int64{"stored": 1}, r.replayWith(`sources: {in: {mem: {webhook: true}, keep-headers: [x-webhook-key]}}`))
		require.Equal(t, body, string(r.only("in").Payload), "the largest body is replayed")
		require.Equal(t, "private", r.only("in").Attributes["x-webhook-key"])
	})
}

func TestRejected_EventIsKeptAtTheLimitOfQueues(t *testing.T) {
	withRelay(t, ``, func(t *testing.T, other *testReplica) {
		r := startReplica(t, other.store, brokenSource, func(c *options.Options) { c.MaxQueues = 1 })
		r.keep("1")
		require.Len(t, r.messages("in.rejected"), 1)
		_, err := r.admin.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "other.rejected"})
		require.Equal(t, api.ReasonQueueLimit, reasonOf(err))
	})
}

func TestRejected_ReplayNeedsTheOperatorRoleAndASource(t *testing.T) {
	withRelay(t, brokenSource, func(t *testing.T, r *testReplica) {
		r.keep("1")
		replayAs := func(role auth.Role) (api.RejectedReplayResult, error) {
			p := &auth.Principal{Name: "tenant", Grants: []auth.Grant{{Role: role, Pattern: "in"}}}
			return r.replayRejected(t.Context(), access.Caller{Principal: p}, api.RejectedReplay{Queue: "in"})
		}
		_, err := replayAs(auth.Observer)
		require.Equal(t, api.ReasonPermissionDenied, reasonOf(err))
		for range 2 { // the second replay starts from a dead letter
			res, err := replayAs(auth.Operator)
			require.NoError(t, err)
			require.EqualValues(t, 1, res.Count)
		}
		_, err = r.replayRejected(t.Context(), access.Caller{}, api.RejectedReplay{Queue: "in.rejected"})
		require.ErrorContains(t, err, "no source on this replica")
	})
}

func TestRejected_KeptEventsNeverExpireAndAreExplained(t *testing.T) {
	withRelay(t, ``, func(t *testing.T, other *testReplica) {
		r := startReplica(t, other.store, brokenSource, func(c *options.Options) { c.QueueDefaults.DeadRetention = time.Second })
		require.Empty(t, r.problems("in"))
		r.keep("1", "2")
		require.Zero(t, r.settings("in.rejected").DeadRetention)
		claims := r.store.Calls(faults.Claim)
		advance(time.Minute)
		require.Equal(t, claims, r.store.Calls(faults.Claim), "nothing polls the rejected events")

		require.NoError(t, other.Reload(t.Context(), other.mustParse(brokenSource)))
		for _, reason := range []string{"sources.in.topic", "sources.in.filter"} {
			problems := other.problems("in")
			require.Len(t, problems, 1)
			require.Equal(t, api.CauseSourceRejecting, problems[0].Cause)
			require.Equal(t, "queuebox-server relay replay in", problems[0].Command)
			require.Regexp(t, "2 rejected events.*"+reason, problems[0].Description)
			require.Empty(t, other.problems("in.rejected"), "it needs no worker")
			require.Equal(t, []string{"source_rejecting in"}, other.problemSeries())
			r.replayWith(`sources: {in: {mem: {webhook: true}, filter: body.wrong}}`)
		}
		r.replayWith(`sources: {in: {mem: {webhook: true}, filter: "false"}}`)
		require.Empty(t, other.problems("in"))
		require.Empty(t, other.problems("in.rejected"))
		require.Empty(t, other.problemSeries())
	})
}

func TestRejected_ReplayUsesThePresetOfTheCorrectedSource(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		_, err := r.source("in").Accept(t.Context(), &Event{Headers: map[string]string{"delivery": "1"}})
		require.ErrorContains(t, err, CodeMissingKey)
		require.Equal(t, map[string]int64{"stored": 1}, r.replayWith(`sources: {in: {mem: {webhook: true, address: delivery}}}`))
		m := r.only("in")
		require.Equal(t, []string{"in:1", "delivery"}, []string{m.IdempotencyKey, m.Attributes["topic"]})
	})
}
