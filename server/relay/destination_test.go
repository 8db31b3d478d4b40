package relay

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// slowOut has a timeout that is longer than any test, and leases of 30 seconds.
const slowOut = `destinations: {out: {mem: {}, timeout: 1h, concurrency: 2}}`

// Rules: OB1, K1
func TestDestination_CompletesAfterASendThatOutlastsTheLease(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		acknowledge := make(chan error, 1)
		r.onSend(func(ctx context.Context, _ *Delivery) error {
			defer context.AfterFunc(ctx, func() { acknowledge <- ctx.Err() })()
			return <-acknowledge
		})
		r.add("out", withPayloads("\xff not JSON")...)
		advance(95 * time.Second)
		require.Equal(t, storage.StateProcessing, r.only("out").State)
		require.Equal(t, 9, r.store.Calls(faults.Renew))

		r.store.Inject(faults.Settle, faults.Fault{DropResponse: true, Times: 1})
		acknowledge <- nil
		advance(time.Minute)
		require.Equal(t, storage.StateCompleted, r.only("out").State)
		require.Equal(t, []string{"\xff not JSON"}, r.bodies())
		require.Equal(t, 1, r.metric("outbox_messages_total", "out", "sent"))
		require.Equal(t, 1, r.metric("outbox_publish_duration_seconds", "out"))
		require.Zero(t, r.metric("claims_lost_total", "outbox"))
	})
}

// Rules: K2
func TestDestination_KeepsTheClaimUntilItsLeaseEnds(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		r.onSend(hang)
		r.add("out", withPayloads("a")...)
		r.store.Inject(faults.Renew, faults.Fault{Refuse: true})
		advance(25 * time.Second)
		r.store.Clear()
		advance(10 * time.Second)
		require.Zero(t, r.metric("outbox_publish_duration_seconds", "out"), "the send continues")

		r.store.Inject(faults.Any, faults.Fault{Refuse: true})
		advance(31 * time.Second)
		require.Equal(t, 1, r.metric("claims_lost_total", "outbox"))
		require.Zero(t, r.store.Calls(faults.Settle))

		r.onSend(nil)
		r.store.Clear(faults.Any)
		advance(time.Minute)
		require.Equal(t, []string{"a", "a"}, r.bodies())
		require.Equal(t, storage.StateCompleted, r.only("out").State)
		require.Zero(t, r.metric("claims_lost_total", "pull"))
	})
}

// Rules: K3
func TestDestination_RevocationInterruptsTheSend(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, timeout: 1h, queue-settings: {max-attempts: 1}}}`, func(t *testing.T, r *testReplica) {
		r.onSend(func(ctx context.Context, _ *Delivery) error {
			<-ctx.Done()
			return nil // the acknowledgement arrives too late
		})
		r.add("out", withPayloads("a")...)
		r.revoke("out")
		advance(11 * time.Second)
		require.Equal(t, 1, r.metric("claims_lost_total", "outbox"))
		require.Zero(t, r.store.Calls(faults.Settle))
		require.Contains(t, r.logged(), `level=ERROR msg="claim lost after the message was sent`)
	})
}

// Rules: K8
func TestDestination_WaitsForThePreviousSendOfAMessage(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		finish := make(chan error)
		r.onSend(func(context.Context, *Delivery) error { return <-finish })
		r.store.Inject(faults.Renew, faults.Fault{Refuse: true})
		r.store.Inject(faults.Sweep, faults.Fault{Refuse: true}) // leave the expired lease to a claim
		r.add("out", withPayloads("a")...)
		advance(40 * time.Second)
		attempt, sends := r.only("out").Attempt, len(r.bodies())
		close(finish)
		require.EqualValues(t, 2, attempt)
		require.Equal(t, 1, sends)
		advance(time.Second)
		require.Len(t, r.bodies(), 2)
		require.Equal(t, storage.StateCompleted, r.only("out").State)
		require.Equal(t, 1, r.metric("outbox_messages_reclaimed_total", "out"))
	})
}

func TestDestination_CancellationInterruptsTheSend(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		r.onSend(hang)
		r.add("out", withPayloads("a")...)
		_, err := r.broker.Cancel(t.Context(), access.Caller{}, api.Target{Queue: "out", MessageID: wireid.Message(r.only("out").Ref)})
		require.NoError(t, err)
		advance(11 * time.Second)
		require.Equal(t, storage.StateCancelled, r.only("out").State)
		require.Equal(t, 1, r.metric("outbox_messages_total", "out", "cancelled"))
	})
}

// Rules: K7
func TestDestination_StopFinishesOrReleasesTheClaims(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		r.onSend(func(ctx context.Context, d *Delivery) error {
			if string(d.Body) == "hangs" {
				return hang(ctx, d)
			}
			time.Sleep(7 * time.Second)
			return ctx.Err()
		})
		r.add("out", withPayloads("slow", "hangs", "waits")...)
		require.Equal(t, storage.StatePending, r.messages("out")[2].State, "only two handlers exist")
		began := time.Now()
		r.Stop()
		require.Equal(t, 8*time.Second, time.Since(began))
		require.ElementsMatch(t, []string{"slow", "hangs"}, r.bodies())
		ms := r.messages("out")
		require.Equal(t, storage.StateCompleted, ms[0].State)
		require.Equal(t, storage.StatePending, ms[1].State)
		require.Zero(t, ms[1].Attempt)
		require.Equal(t, 1, r.closed)
	})
}

func TestDestination_StopReturnsWithoutADatabase(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		r.onSend(hang)
		r.add("out", withPayloads("a")...)
		r.store.Inject(faults.Any, faults.Fault{Refuse: true})
		began := time.Now()
		r.Stop()
		require.Equal(t, r.StopTimeout, time.Since(began))
	})
}

func TestDestination_Headers(t *testing.T) {
	const config = `destinations: {out: {mem: {}, headers: {X-Tenant: ours}, send-attributes: [color, absent], format: cloudevents, queue-settings: {max-attempts: 2}}}`
	ids := map[string]bool{}
	for range 2 { // two new databases with the same clock
		withRelay(t, config, func(t *testing.T, r *testReplica) {
			r.onSend(failWith(&SendError{Err: errors.New("refused")}))
			r.add("out", storage.NewMessage{OrderingKey: "k", IdempotencyKey: "once", Attributes: map[string]string{
				"topic": "order.paid", "correlation_id": "c", "color": "red",
				"x-tenant": "x", "X_Tenant": "x", "x_message_id": "x", "Authorization": "x", "Host": "x", "webhook-signature": "x",
				"Transfer-Encoding": "x", "X-Source": "x", "CE-id": "x", "Nats-Msg-Id": "x",
				"X-HTTP-Method-Override": "x", "X-Forwarded-User": "x", "Color": "x", "a b": "x",
			}})
			position := r.only("out").Ref.Position
			advance(time.Minute)
			r.onSend(nil)
			_, err := r.admin.Redrive(t.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: admin.BulkRequest{
				Queue: "out", Filter: api.Filter{States: []storage.State{storage.StateDead}}, All: true,
			}})
			require.NoError(t, err)
			advance(time.Minute)

			sent := r.deliveries()
			require.Len(t, sent, 3)
			id := sent[0].ID
			require.Equal(t, map[string]string{
				"X-Message-Id": id, "X-Topic": "order.paid", "X-Attempt": "1", "X-Message-Key": "k", "X-Sequence": fmt.Sprint(position),
				"X-Idempotency-Key": "once", "X-Correlation-Id": "c", "X-Tenant": "ours", "color": "red",
				"ce-specversion": "1.0", "ce-id": id, "ce-source": "/queuebox/out", "ce-type": "order.paid", "ce-time": "2000-01-01T00:00:00Z",
			}, sent[0].Headers)
			require.Equal(t, "2", sent[1].Headers["X-Attempt"])
			require.Equal(t, []string{id, id}, []string{sent[1].ID, sent[2].ID})
			ids[id] = true
		})
	}
	require.Len(t, ids, 2)
}

func TestDestination_UnsendableMessagesAreDeadLettered(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, grace-period: 0s, send-attributes: [a], transform: '{"n": body.n}'}}`, func(t *testing.T, r *testReplica) {
		valid := []byte(`{"n": 1, "other": 2}`)
		r.add("out",
			storage.NewMessage{Payload: []byte("{}")},
			storage.NewMessage{Payload: valid, Attributes: map[string]string{"a": "b\r\nHost: c"}},
			storage.NewMessage{Payload: valid, Attributes: map[string]string{"a": "\x7f"}},
			storage.NewMessage{Payload: valid, OrderingKey: "a\nb"},
			storage.NewMessage{Payload: valid, ContentType: "text/plain"})
		for i, code := range []string{CodeExpressionFailed, CodeInvalidHeader, CodeInvalidHeader, CodeInvalidHeader, ""} {
			require.Equal(t, code, r.messages("out")[i].ReasonCode, i)
		}
		require.Contains(t, r.messages("out")[0].LastError, "destinations.out.transform: no such key")
		require.Equal(t, []string{`{"n":1}`}, r.bodies())
		require.Equal(t, "application/json", r.deliveries()[0].ContentType)
		require.Equal(t, 1, r.metric("transform_failures_total", "destination"))
		require.Equal(t, 4, r.metric("outbox_messages_total", "out", "dead"))
	})
}

func TestDestination_RetriesKeepTheOrderOfAKey(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, timeout: 5s}}`, func(t *testing.T, r *testReplica) {
		r.onSend(func(ctx context.Context, d *Delivery) error {
			if d.Headers["X-Attempt"] == "1" {
				return hang(ctx, d)
			}
			return nil
		})
		ms := withPayloads("a", "b")
		ms[0].OrderingKey, ms[1].OrderingKey = "k", "k"
		r.add("out", ms...)
		advance(5 * time.Second)
		require.Contains(t, r.messages("out")[0].LastError, "no acknowledgement within the timeout of 5s")
		advance(time.Minute)
		require.Equal(t, []string{"a", "a", "b", "b"}, r.bodies())
	})
}

func TestDestination_FailuresSelectTheAction(t *testing.T) {
	refused := errors.New("refused token " + testSecret + "\x00\xff")
	for name, tt := range map[string]struct {
		failure SendError
		status  string
		// The next message is sent after hold, or not at all if the queue is paused.
		hold   time.Duration
		paused bool
	}{
		"retry":             {failure: SendError{}, status: "retried"},
		"dead":              {failure: SendError{DeadCode: "http_422"}, status: "dead"},
		"gone":              {failure: SendError{Unroutable: true, Gone: true}, status: "released", paused: true},
		"short Retry-After": {failure: SendError{RetryAfter: 1}, status: "released", hold: time.Second},
		"long Retry-After":  {failure: SendError{RetryAfter: 48 * time.Hour}, status: "released", hold: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, `destinations: {out: {mem: {token: {env: SECRET}}}}`, func(t *testing.T, r *testReplica) {
				r.onSend(func(_ context.Context, d *Delivery) error {
					d.StatusCode, tt.failure.Err = 422, refused
					return fmt.Errorf("wrapped: %w", &tt.failure)
				})
				r.add("out", withPayloads("a")...)
				m := r.only("out")
				require.Equal(t, 1, r.metric("outbox_messages_total", "out", tt.status))
				require.Equal(t, 1, r.metric("http_publish_responses_total", "out", "4xx"))
				require.Equal(t, tt.failure.DeadCode, m.ReasonCode)
				require.Equal(t, tt.paused, r.settings("out").Paused)
				require.EqualValues(t, 80, m.MaxAttempts)
				status := r.Status()
				require.Equal(t, "send failed: refused token (secret)\uFFFD", status[0].LastError)
				require.NotContains(t, r.logged()+m.LastError, testSecret)

				r.onSend(nil)
				r.add("out", withPayloads("b")...)
				if tt.paused {
					advance(time.Minute)
					require.Zero(t, m.Attempt)
					require.Len(t, r.bodies(), 1)
					return
				}
				if tt.hold == 0 {
					require.Contains(t, m.LastError, "refused token (secret)")
				} else {
					require.Zero(t, m.Attempt)
					require.Equal(t, tt.hold, m.ReadyTime.Sub(m.CreateTime).Truncate(time.Second))
					advance(min(tt.hold, maxHold) - 300*time.Millisecond)
					require.Len(t, r.bodies(), 1)
					advance(time.Second)
				}
				require.Contains(t, r.bodies(), "b")
			})
		})
	}
}

func TestDestination_MessageThatPausedTheQueueGoesLast(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, concurrency: 1}}`, func(t *testing.T, r *testReplica) {
		r.onSend(func(_ context.Context, d *Delivery) error {
			if string(d.Body) == "gone" {
				return &SendError{Err: errors.New("HTTP 410"), Unroutable: true, Gone: true}
			}
			return nil
		})
		r.add("out", withPayloads("gone", "b", "c")...)
		advance(time.Minute)
		require.True(t, r.settings("out").Paused)

		_, err := r.admin.SetPaused(t.Context(), access.Caller{}, "out", false)
		require.NoError(t, err)
		advance(time.Minute)
		require.Equal(t, []string{"gone", "b", "c", "gone"}, r.bodies())
	})
}

func TestDestination_ExplainQueueReportsAnOutage(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}}, other: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		explain := func(queue string) []diagnosis.QueueFinding {
			x, err := r.diagnoser.ExplainQueue(t.Context(), access.Caller{}, queue)
			require.NoError(t, err)
			return x.Findings
		}
		r.onSend(refuseConnection)
		r.add("out", make([]storage.NewMessage, 50)...)
		advance(35 * time.Second)
		findings := explain("out")
		for _, f := range findings {
			require.NotContains(t, []api.QueueCause{api.CauseWorkersBusy, api.CauseNoWorkers, api.CauseRepeatedReleases}, f.Cause)
		}
		require.Equal(t, api.CauseDestinationFailing, findings[0].Cause)
		require.True(t, findings[0].Problem)
		require.Contains(t, findings[0].Description, "connection refused")
		require.Equal(t, api.CauseEmpty, explain("other")[0].Cause)

		r.onSend(failWith(nil))
		advance(time.Minute)
		require.Equal(t, api.CauseEmpty, explain("out")[0].Cause)
	})
}

func TestDestination_PanicInASenderRetriesTheMessage(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		r.onSend(func(context.Context, *Delivery) error { panic("bug") })
		r.add("out", withPayloads("a")...)
		require.Contains(t, r.only("out").LastError, "internal error")
		r.onSend(nil)
		advance(5 * time.Second)
		require.Equal(t, storage.StateCompleted, r.only("out").State)
	})
}

func TestDestination_UnrelatedWarningsDoNotShareARateLimit(t *testing.T) {
	withRelay(t, slowOut, func(t *testing.T, r *testReplica) {
		fail := make(chan struct{})
		r.onSend(func(context.Context, *Delivery) error {
			<-fail
			return &SendError{Err: errors.New("refused")}
		})
		r.add("out", withPayloads("a")...)
		r.revoke("out")
		close(fail)
		advance(5 * time.Second)
		require.Greater(t, len(r.bodies()), 2)
		require.Equal(t, 1, strings.Count(r.logged(), "send failed: refused"))
		require.Regexp(t, `message \S+: the claim was lost`, r.logged())
	})
}

func TestDestination_IdleStagesDoNotUseUpTheWaiters(t *testing.T) {
	require.NoError(t, errFakeNow)
	synctest.Test(t, func(t *testing.T) {
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db"), ClockExpr: "fake_now()"})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		r := startReplica(t, store, `destinations: {a: {mem: {}}, b: {mem: {}}, c: {mem: {}}}`, func(c *options.Options) { c.MaxWaiters = 2 })
		for _, queue := range []string{"a", "b", "c"} {
			r.add(queue, withPayloads(queue)...)
		}
		require.Equal(t, []string{"a", "b", "c"}, r.bodies())
		require.NotContains(t, r.logged(), "claim failed")
	})
}
