package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

const (
	fixedOut     = `destinations: {out: {mem: {}}}`
	perTenantOut = `destinations: {out: {mem: {address: "/t/{{ topic }}"}}}`
	// limitedOut is like the outbox guide's configuration for many tenants.
	limitedOut = `destinations: {out: {mem: {address: "/t/{{ topic }}"}, concurrency: 32, queue-settings: {max-in-flight-per-group: 4}}}`
)

// forTenant returns n messages whose payload and topic are the tenant's name.
func forTenant(tenant string, n int) []storage.NewMessage {
	return slices.Repeat([]storage.NewMessage{{Payload: []byte(tenant), Attributes: map[string]string{"topic": tenant}}}, n)
}

// forGroup is like forTenant, and makes the tenant the group.
func forGroup(tenant string, n int) []storage.NewMessage {
	ms := forTenant(tenant, n)
	for i := range ms {
		ms[i].GroupKey = tenant
	}
	return ms
}

// failBad passes the messages whose payload starts with "bad" to fail, and accepts the others.
func failBad(fail func(context.Context, *Delivery) error) func(context.Context, *Delivery) error {
	return func(ctx context.Context, d *Delivery) error {
		if time.Sleep(10 * time.Millisecond); strings.HasPrefix(string(d.Body), "bad") {
			return fail(ctx, d)
		}
		return nil
	}
}

func gatewayTimeout(context.Context, *Delivery) error {
	return &SendError{Err: errors.New("HTTP 504")}
}

func throttle(d time.Duration) func(context.Context, *Delivery) error {
	return failWith(&SendError{Err: errors.New("HTTP 429"), RetryAfter: d})
}

func (r *testReplica) outcomes(status string) int {
	return r.metric("outbox_messages_total", "out", status)
}

func refuseConnection(context.Context, *Delivery) error {
	return &SendError{Err: errors.New("connection refused"), Unreachable: true}
}

func (r *testReplica) findings(cause api.QueueCause) []diagnosis.QueueFinding {
	r.t.Helper()
	x, err := r.diagnoser.ExplainQueue(r.t.Context(), access.Caller{}, "out")
	require.NoError(r.t, err)
	return slices.DeleteFunc(x.Findings, func(f diagnosis.QueueFinding) bool { return f.Cause != cause })
}

func TestHold_SlowHealthyReceiverGetsTheFullConcurrencyInOrder(t *testing.T) {
	for name, tt := range map[string]struct {
		config string
		ms     []storage.NewMessage
	}{
		"template":   {perTenantOut, forTenant("a", 400)},
		"two groups": {fixedOut, slices.Concat(forGroup("a", 200), forGroup("b", 200))},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, tt.config, func(t *testing.T, r *testReplica) {
				r.onSend(func(context.Context, *Delivery) error {
					time.Sleep(2 * time.Second)
					return nil
				})
				r.add("out", tt.ms...)
				advance(41 * time.Second)
				require.Equal(t, 20*16, r.outcomes("sent"))
				require.Zero(t, r.outcomes("released"))
				for _, m := range r.messages("out")[:20*16] {
					require.Equal(t, storage.StateCompleted, m.State, "the oldest messages go first")
				}
				require.Len(t, r.findings(api.CauseWorkersBusy), 1)
				require.Empty(t, r.findings(api.CauseDestinationFailing))
			})
		})
	}
}

func TestHold_FailingGroupsDoNotDelayTheOthers(t *testing.T) {
	for name, fail := range map[string]func(context.Context, *Delivery) error{
		"504": gatewayTimeout, "hang": hang, "throttle": throttle(time.Hour),
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, limitedOut, func(t *testing.T, r *testReplica) {
				r.onSend(failBad(fail))
				var ms []storage.NewMessage
				for i := range 5 {
					ms = append(ms, forGroup(fmt.Sprint("bad", i), 60)...)
				}
				r.add("out", append(ms, forGroup("good", 5)...)...)
				advance(400 * time.Millisecond)
				require.Equal(t, 5, r.outcomes("sent"))
				require.Zero(t, r.metric("outbox_held", "out"))
			})
		})
	}
}

func TestHold_HealthyMessagesPassFailingOnesAtOneAddress(t *testing.T) {
	withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(gatewayTimeout))
		r.add("out", slices.Concat(forTenant("bad", 60), forTenant("good", 5), forTenant("bad", 60))...)
		advance(400 * time.Millisecond)
		require.Equal(t, 5, r.outcomes("sent"))
		require.Zero(t, r.outcomes("released"))
	})
}

func TestHold_HeldGroupTakesNoSlotsAndIsRarelyRead(t *testing.T) {
	withRelay(t, strings.Replace(limitedOut, "32", "4", 1), func(t *testing.T, r *testReplica) {
		r.onSend(failBad(throttle(25 * time.Second)))
		r.add("out", forGroup("bad", 200)...)
		advance(15 * time.Second)
		r.add("out", forGroup("good", 8)...)
		require.Equal(t, 8, r.outcomes("sent"))
		require.Len(t, r.bodies(), 4+8)
		require.Equal(t, 4+4, r.outcomes("released"))
		found := r.findings(api.CauseDestinationFailing)
		require.Len(t, found, 1)
		require.False(t, found[0].Problem)
		require.Contains(t, found[0].Description, `group "bad" are held until 00:00:25 UTC`)

		r.onSend(nil)
		advance(15 * time.Second)
		require.Equal(t, 208, r.outcomes("sent"))
		require.Zero(t, r.outcomes("retried")+r.metric("claims_lost_total", "outbox"))
		require.Empty(t, r.findings(api.CauseDestinationFailing))
	})
}

func TestHold_HeldGroupWithoutALimitLetsOthersPass(t *testing.T) {
	withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(throttle(10 * time.Second)))
		r.add("out", slices.Concat(forGroup("bad", 100), forGroup("good", 1))...)
		advance(5 * time.Second)
		require.Equal(t, 1, r.outcomes("sent"))
		require.Equal(t, 100, r.outcomes("released"))
		r.onSend(nil)
		advance(6 * time.Second)
		require.Equal(t, 101, r.outcomes("sent"))
	})
}

func TestHold_FailureToConnectHoldsTheDestination(t *testing.T) {
	withRelay(t, perTenantOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(refuseConnection))
		r.add("out", forTenant("bad", 200)...)
		advance(7 * time.Second)
		require.LessOrEqual(t, r.outcomes("retried"), 3*16)
		require.LessOrEqual(t, r.outcomes("released"), 3*16, "the backlog stays in place")
		require.Equal(t, 1, r.metric("outbox_held", "out"))
		require.Contains(t, r.findings(api.CauseDestinationFailing)[0].Description, "an attempt to connect failed")
		r.onSend(nil)
		advance(2 * connectHold)
		require.Equal(t, 200, r.outcomes("sent"))
		require.Zero(t, r.metric("outbox_held", "out"))
	})
}

func TestHold_OutageOfAnHourLosesNothingAndKeepsTheOrder(t *testing.T) {
	need.Slow(t, "simulates at least an hour")
	for name, fail := range map[string]func(context.Context, *Delivery) error{
		"refused":          refuseConnection,
		"503":              failWith(&SendError{Err: errors.New("HTTP 503")}),
		"503, Retry-After": failWith(&SendError{Err: errors.New("HTTP 503"), RetryAfter: time.Minute}),
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
				r.onSend(fail)
				ordered := withPayloads("a", "b", "c", "d")
				for i := range ordered {
					ordered[i].OrderingKey = "k"
				}
				r.add("out", append(ordered, make([]storage.NewMessage, 20)...)...)
				advance(time.Hour)
				require.NotEmpty(t, r.destinationFault())
				r.onSend(nil)
				for r.outcomes("sent")+r.outcomes("dead") < 24 {
					advance(time.Minute)
				}
				require.Zero(t, r.outcomes("dead"))
				require.Regexp(t, "^a+bcd$", strings.Join(r.bodies(), ""))
			})
		})
	}
}

func TestHold_QueueThatAnEnqueueCreatedGetsTheDestinationsAttempts(t *testing.T) {
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		r.add("out", withPayloads("a")...)
		_, err := r.admin.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "chosen", Settings: api.Settings{MaxAttempts: new(int32(3))}})
		require.NoError(t, err)
		r.onSend(gatewayTimeout)
		r.reload(`destinations: {out: {mem: {}}, chosen: {mem: {}}}`)
		advance(time.Second)
		require.EqualValues(t, destinationAttempts, r.only("out").MaxAttempts)
		require.EqualValues(t, 3, r.settings("chosen").MaxAttempts)

		_, err = r.admin.DeleteQueue(t.Context(), access.Caller{}, "out", "", true)
		require.NoError(t, err)
		r.add("out", withPayloads("b")...)
		require.EqualValues(t, destinationAttempts, r.settings("out").MaxAttempts)
	})
}

func TestHold_ThrottlingNeitherShortensALifeNorLastsForever(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, queue-settings: {max-attempts: 2}}}`, func(t *testing.T, r *testReplica) {
		r.onSend(throttle(time.Second))
		r.add("out", withPayloads("a")...)
		advance(40 * time.Second)
		require.Greater(t, len(r.bodies()), 5)
		require.Zero(t, r.only("out").Attempt)

		r.onSend(throttle(25 * time.Minute))
		advance(110 * time.Minute)
		m := r.only("out")
		require.EqualValues(t, 1, m.Attempt)
		require.Equal(t, "HTTP 429", m.LastError)
		advance(30 * time.Minute)
		require.Equal(t, storage.StateDead, r.only("out").State)
	})
}

func TestRetryAfter_HoldsOtherMessagesBriefly(t *testing.T) {
	for _, group := range []string{"", "tenant"} {
		withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
			r.onSend(throttle(time.Hour))
			r.add("out", storage.NewMessage{GroupKey: group}, storage.NewMessage{Delay: 24 * time.Hour})
			r.onSend(nil)
			r.add("out", slices.Repeat([]storage.NewMessage{{GroupKey: group}}, 20)...)
			advance(25 * time.Second)
			require.Zero(t, r.outcomes("sent"))
			advance(10 * time.Second)
			require.Equal(t, 20, r.outcomes("sent"), "the refused message keeps its delay")

			// The outbox guide's command leaves the message that its producer has scheduled.
			refused := api.Filter{Statuses: []storage.Status{storage.StatusScheduled}, WorkerID: "queuebox-relay/destination/out"}
			_, err := r.admin.Reschedule(t.Context(), access.Caller{}, admin.RescheduleRequest{BulkRequest: admin.BulkRequest{Queue: "out", Filter: refused}})
			require.NoError(t, err)
			advance(time.Second)
			require.Equal(t, 21, r.outcomes("sent"))
		})
	}
}

func TestHold_HeldMessageIsNotLeasedOnItsLastAttempt(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, queue-settings: {max-in-flight-per-group: 4, max-attempts: 1}}}`, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(throttle(time.Minute)))
		r.add("out", forGroup("bad", 20)...)
		advance(5 * time.Second)
		for _, m := range r.messages("out") {
			require.Equal(t, storage.StatePending, m.State, "a crash would make it a dead letter")
			require.Zero(t, m.Attempt)
		}
	})
}

func TestHold_StopReleasesHeldMessagesWithoutAnAttempt(t *testing.T) {
	withRelay(t, limitedOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(throttle(time.Minute)))
		r.add("out", forGroup("bad", 20)...)
		advance(5 * time.Second)
		r.Stop()
		for _, m := range r.messages("out") {
			require.Equal(t, storage.StatePending, m.State)
			require.Zero(t, m.Attempt)
		}
	})
}

func TestHold_DestinationNeverLowersTheServersAttempts(t *testing.T) {
	for _, limit := range []int32{0, 500} {
		withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
			r.QueueDefaults.MaxAttempts = limit
			_, err := r.admin.ConfigureQueue(t.Context(), access.Caller{}, "older", nil, r.QueueDefaults)
			require.NoError(t, err)
			r.reload(`destinations: {older: {mem: {}}, newer: {mem: {}}}`)
			advance(time.Second)
			require.Equal(t, limit, r.settings("older").MaxAttempts)
			require.Equal(t, limit, r.settings("newer").MaxAttempts)
		})
	}
}

func TestHold_OnlyAHoldOfTheDestinationExplainsABacklog(t *testing.T) {
	for name, tt := range map[string]struct {
		throttled []storage.NewMessage
		busy      int
	}{
		"group":       {forGroup("bad", 1), 1},
		"destination": {forTenant("bad", 1), 0},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
				r.onSend(throttle(time.Hour))
				r.add("out", tt.throttled...)
				r.onSend(func(ctx context.Context, d *Delivery) error {
					if name == "destination" || string(d.Body) == "bad" {
						return throttle(time.Hour)(ctx, d)
					}
					time.Sleep(10 * time.Second)
					return nil
				})
				r.add("out", tt.throttled...) // it renews the hold
				r.add("out", forGroup("good", 120)...)
				for _, step := range []time.Duration{15 * time.Second, 30 * time.Second} { // a notice, then a problem
					advance(step)
					require.Len(t, r.findings(api.CauseDestinationFailing), 1)
					require.Len(t, r.findings(api.CauseWorkersBusy), tt.busy)
					require.Empty(t, r.findings(api.CauseNoWorkers))
				}
			})
		})
	}
}

func TestHold_UnroutableMessages(t *testing.T) {
	const template = `mem: {address: "{{ topic }}"}`
	for name, tt := range map[string]struct {
		options   string
		uncertain bool
		// status is the outcome of the unroutable message, and sent counts its key's next message.
		status string
		sent   int
	}{
		"default":       {template, false, "dead", 1},
		"drop":          {template + ", unroutable: drop", false, "dropped", 1},
		"retry":         {template + ", unroutable: retry", false, "retried", 0},
		"uncertain":     {template, true, "retried", 0},
		"fixed address": {"mem: {}", false, "retried", 0},
		"fixed, dead":   {"mem: {}, unroutable: dead-letter", false, "dead", 1},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, "destinations: {out: {"+tt.options+"}}", func(t *testing.T, r *testReplica) {
				r.onSend(failBad(failWith(&SendError{Err: errors.New("no route"), Unroutable: true, Uncertain: tt.uncertain})))
				ms := slices.Concat(forTenant("bad", 1), forTenant("good", 1))
				ms[0].OrderingKey, ms[1].OrderingKey = "k", "k"
				r.add("out", ms...)
				advance(500 * time.Millisecond)
				require.Equal(t, []int{1, tt.sent}, []int{r.outcomes(tt.status), r.outcomes("sent")})
				if advance(10 * time.Second); tt.uncertain || tt.status == "dead" {
					require.Equal(t, CodeUnroutable, r.messages("out")[0].ReasonCode)
					require.Equal(t, 1, r.outcomes("sent"))
				}
			})
		})
	}
	_, err := new(memPeer).parse(`destinations: {out: {mem: {}, unroutable: skip}}`)
	require.ErrorContains(t, err, "destinations.out.unroutable:")
}

func (r *testReplica) destinationFault() string {
	r.t.Helper()
	for _, f := range r.findings(api.CauseDestinationFailing) {
		if f.Problem {
			return f.Description
		}
	}
	return ""
}

func TestHold_LastingFailuresAreReported(t *testing.T) {
	unauthorized := failWith(&SendError{Err: errors.New("HTTP 401")})
	for name, tt := range map[string]struct {
		config string
		fail   func(context.Context, *Delivery) error
		want   string
	}{
		"refused":            {fixedOut, unauthorized, `"out" are failing\. .*HTTP 401`},
		"throttled":          {fixedOut, throttle(time.Minute), `"out" are failing\. .*HTTP 429`},
		"address refused":    {perTenantOut, unauthorized, `for 1 of its addresses.*HTTP 401`},
		"address overloaded": {perTenantOut, gatewayTimeout, `for 1 of its addresses.*HTTP 504`},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, tt.config, func(t *testing.T, r *testReplica) {
				r.onSend(failBad(tt.fail))
				r.add("out", forTenant("bad-secret", 3)...)
				advance(10 * time.Second)
				require.Empty(t, r.destinationFault(), "a short failure is not a problem")
				advance(30 * time.Second)
				if tt.config == perTenantOut {
					r.add("out", forTenant("good", 1)...)
				}
				advance(5 * time.Second)
				require.Regexp(t, tt.want, r.destinationFault())
				require.NotContains(t, r.destinationFault(), "secret")
				r.onSend(nil)
				advance(time.Minute)
				require.Empty(t, r.destinationFault())
			})
		})
	}
}

func TestHold_FaultEndsWithItsMessages(t *testing.T) {
	withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
		r.onSend(failWith(&SendError{Err: errors.New("HTTP 401")}))
		r.add("out", withPayloads("a")...)
		advance(4 * time.Minute)
		require.NotEmpty(t, r.destinationFault(), "the fault outlasts the backoff")
		_, err := r.broker.Cancel(t.Context(), access.Caller{}, api.Target{Queue: "out", MessageID: wireid.Message(r.only("out").Ref)})
		require.NoError(t, err)
		advance(40 * time.Second)
		require.Empty(t, r.destinationFault())
	})
}
