package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	fixedOut     = `destinations: {out: {mem: {}}}`
	perTenantOut = `destinations: {out: {mem: {address: "/t/{{ topic }}"}}}`
)

// forTenant returns n messages whose payload and topic are the tenant's name.
func forTenant(tenant string, n int) []storage.NewMessage {
	return slices.Repeat([]storage.NewMessage{{Payload: []byte(tenant), Attributes: map[string]string{"topic": tenant}}}, n)
}

func inOneGroup(ms []storage.NewMessage) []storage.NewMessage {
	for i := range ms {
		ms[i].GroupKey = "g"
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
	return &SendError{Err: errors.New("HTTP 504"), Outage: true}
}

func throttle(d time.Duration) func(context.Context, *Delivery) error {
	return failWith(&SendError{Err: errors.New("HTTP 429"), Outage: true, RetryAfter: d})
}

func (r *testReplica) outcomes(status string) int {
	return r.metric("outbox_messages_total", "out", status)
}

func TestOB13HealthyMessagesPassFailingOnes(t *testing.T) {
	var tenants []storage.NewMessage
	for i := range 8 {
		tenants = append(tenants, forTenant(fmt.Sprint("bad", i), 5)...)
	}
	gone := failWith(&SendError{Err: errors.New("HTTP 410"), Unroutable: true, Gone: true})
	for name, tt := range map[string]struct {
		config string
		bad    []storage.NewMessage
		fail   func(context.Context, *Delivery) error
	}{
		"address is overloaded":  {perTenantOut, forTenant("bad", 40), gatewayTimeout},
		"address hangs":          {perTenantOut, forTenant("bad", 40), hang},
		"address throttles":      {perTenantOut, forTenant("bad", 40), throttle(time.Hour)},
		"address is gone":        {perTenantOut, forTenant("bad", 40), gone},
		"several addresses fail": {perTenantOut, tenants, gatewayTimeout},
		"group is overloaded":    {fixedOut, inOneGroup(forTenant("bad", 40)), gatewayTimeout},
		"group hangs":            {fixedOut, inOneGroup(forTenant("bad", 40)), hang},
		"group throttles":        {fixedOut, inOneGroup(forTenant("bad", 40)), throttle(time.Hour)},
		"group is gone":          {fixedOut, inOneGroup(forTenant("bad", 40)), gone},
		"messages fail":          {fixedOut, forTenant("bad", 40), gatewayTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, tt.config, func(t *testing.T, r *testReplica) {
				r.onSend(failBad(tt.fail))
				r.add("out", slices.Concat(tt.bad, forTenant("good", 1))...)
				for round, pause := range []time.Duration{0, 30 * time.Second} {
					advance(8 * time.Second)
					require.Equal(t, 1+10*round, r.outcomes("sent"), "round %d", round)
					advance(pause)
					r.add("out", forTenant("good", 10)...)
				}
				advance(8 * time.Second)
				require.Equal(t, 21, r.outcomes("sent"))
				require.False(t, r.settings("out").Paused)
			})
		})
	}
}

func TestOB13NewMessagePassesFailingOnesWithItsAddress(t *testing.T) {
	withRelay(t, perTenantOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(gatewayTimeout))
		r.add("out", forTenant("bad", 40)...)
		advance(time.Minute)
		healthy := forTenant("bad", 1)
		healthy[0].Payload = []byte("good")
		r.add("out", healthy...)
		advance(15 * time.Second)
		require.Equal(t, 1, r.outcomes("sent"))
	})
}

func TestOB13SuspendedBacklogKeepsItsAttemptsAndOrderAndIsRarelyRead(t *testing.T) {
	withRelay(t, perTenantOut, func(t *testing.T, r *testReplica) {
		const backlog, keyed = 100, 5
		r.onSend(failBad(gatewayTimeout))
		ms := forTenant("bad", backlog)
		for i := range keyed {
			ms[i*20].OrderingKey, ms[i*20].Payload = "k", fmt.Append(nil, "bad", i)
		}
		r.add("out", ms...)
		advance(time.Minute)
		require.Less(t, len(r.bodies()), 25)
		require.Zero(t, r.metric("outbox_circuit_open", "out"))
		before := r.outcomes("released")
		advance(2 * time.Minute)
		require.Less(t, r.outcomes("released")-before, 6*backlog)

		failed := len(r.bodies())
		r.onSend(nil)
		advance(90 * time.Second)
		require.Equal(t, backlog, r.outcomes("sent"))
		inKey := slices.DeleteFunc(r.bodies()[failed:], func(body string) bool { return body == "bad" })
		require.Equal(t, []string{"bad0", "bad1", "bad2", "bad3", "bad4"}, inKey)
	})
}

func TestOB13AddressThatStartsToHangLeavesRoom(t *testing.T) {
	withRelay(t, perTenantOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(failWith(nil)))
		r.add("out", forTenant("bad", 100)...)
		advance(time.Second)
		var hanging atomic.Int32
		r.onSend(failBad(func(ctx context.Context, d *Delivery) error {
			hanging.Add(1)
			return hang(ctx, d)
		}))
		r.add("out", slices.Concat(forTenant("bad", 40), forTenant("good", 1))...)
		advance(3 * time.Second)
		require.Equal(t, 101, r.outcomes("sent"))
		require.EqualValues(t, 12, hanging.Load(), "the address had earned three quarters of the concurrency")
	})
}

func TestOB13HangingAddressHoldsOneSlotUnderLoad(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {address: "{{ topic }}"}, concurrency: 4}}`, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(hang))
		r.add("out", slices.Repeat(slices.Concat(forTenant("bad", 1), forTenant("good", 15)), 6)...)
		advance(800 * time.Millisecond) // less than a full lane waits on an idle destination
		require.Equal(t, 90, r.outcomes("sent"))
		require.Len(t, r.bodies(), 91)
	})
}

func TestOB6OutageOfManyAddressesUsesFewAttempts(t *testing.T) {
	for _, addresses := range []int{3, 1 << 20} {
		withRelay(t, perTenantOut, func(t *testing.T, r *testReplica) {
			r.onSend(failBad(gatewayTimeout))
			for n := range 200 { // a minute of steady traffic
				r.add("out", forTenant("bad"+strconv.Itoa(n%addresses), 1)...)
				advance(200 * time.Millisecond)
			}
			require.Less(t, len(r.bodies()), 50)
			require.Equal(t, 1, r.metric("outbox_circuit_open", "out"))
			r.onSend(nil)
			advance(90 * time.Second)
			require.Equal(t, 200, r.outcomes("sent"))
		})
	}
}

func TestOB6OutageAfterTheNewestMessageSucceededStopsTheBacklog(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, concurrency: 2}}`, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(gatewayTimeout))
		r.add("out", append(forTenant("bad", 200), storage.NewMessage{Priority: 1})...)
		advance(2 * time.Second)
		require.Equal(t, 1, r.outcomes("sent"))
		require.Less(t, len(r.bodies()), 50)
	})
}

func TestOB5ThrottlingNeitherShortensALifeNorLastsForever(t *testing.T) {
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

func TestOB14UnroutableMessages(t *testing.T) {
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
	x, err := r.diagnoser.ExplainQueue(r.t.Context(), access.Caller{}, "out")
	require.NoError(r.t, err)
	for _, f := range x.Findings {
		if f.Cause == api.CauseDestinationFailing {
			return f.Description
		}
	}
	return ""
}

func TestOB13LastingFailuresAreReported(t *testing.T) {
	unauthorized := failWith(&SendError{Err: errors.New("HTTP 401")})
	for name, tt := range map[string]struct {
		config string
		fail   func(context.Context, *Delivery) error
		want   string
	}{
		"refused":           {fixedOut, unauthorized, `"out" are failing\. .*HTTP 401`},
		"throttled":         {fixedOut, throttle(time.Minute), `"out" are failing\. .*HTTP 429`},
		"address refused":   {perTenantOut, unauthorized, `for 1 of its addresses.*HTTP 401`},
		"address suspended": {perTenantOut, gatewayTimeout, `for 1 of its addresses.*HTTP 504`},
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

func TestOB13FaultEndsWithItsMessages(t *testing.T) {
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

func TestOB6HealthyMessagesPassAStreamOfFailingOnes(t *testing.T) {
	withRelay(t, fixedOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(gatewayTimeout))
		for n := range 12 {
			r.add("out", slices.Concat(forTenant("good", 1), forTenant("bad", 2))...)
			require.Equal(t, n+1, r.outcomes("sent"))
			advance(4900 * time.Millisecond)
		}
	})
}

func TestOB13MessagesThatHungLeaveRoom(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, concurrency: 4, timeout: 5s}}`, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(hang))
		r.add("out", forTenant("bad", 4)...)
		advance(5 * time.Second)
		for n := range 20 {
			r.add("out", forTenant("good", 1)...)
			advance(time.Second)
			require.Equal(t, n+1, r.outcomes("sent"))
		}
	})
}

func TestOB13AddressesThatFailAgainDoNotStopTheOthers(t *testing.T) {
	withRelay(t, perTenantOut, func(t *testing.T, r *testReplica) {
		r.onSend(failBad(gatewayTimeout))
		for range 4 {
			r.add("out", slices.Concat(forTenant("bad1", 1), forTenant("bad2", 1))...)
		}
		require.Equal(t, 1, r.metric("outbox_circuit_open", "out"))
		r.add("out", forTenant("bad3", 1)...) // would use up an early probe
		r.add("out", forTenant("good", 1)...)
		require.Equal(t, 1, r.outcomes("sent"))
	})
}
