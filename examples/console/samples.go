package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type (
	object     = map[string]any
	attributes = map[string]string
	item       = queuebox.Item[object]
	job        = queuebox.Job[object]
	handler    = queuebox.ResultHandler[object, object]
)

// sample describes one of the demo's queues, with its producer and its workers.
type sample struct {
	settings *queueboxv1.Queue
	paused   bool

	// initial is the number of messages that the producer enqueues at startup. rate is the average
	// number per second after that. The actual rate rises and falls once per period, which defaults
	// to a minute.
	initial int
	rate    float64
	period  time.Duration
	// message returns the nth message, counting from 1.
	message func(n int) item
	sent    int

	// workers holds the IDs of this queue's workers. To simulate a misspelled queue name, set
	// workerQueue. The workers then claim messages from that queue instead.
	workers     []string
	workerQueue string
	handle      handler
}

func samples() []*sample {
	return []*sample{{
		settings: &queueboxv1.Queue{Queue: "emails"}, initial: 20, rate: 18, period: 70 * time.Second,
		message: func(n int) item {
			template := pick(n, "receipt", "welcome", "password-reset", "shipping-update")
			return newItem(id("email", n), attributes{"template": template},
				object{"customer_id": id("cus", n%900), "template": template, "locale": pick(n, "en-US", "de-DE", "ja-JP")})
		},
		workers: []string{"mailer-1", "mailer-2", "mailer-3"}, handle: succeed(250*time.Millisecond, object{"status": "accepted"}),
	}, {
		// The peak rate exceeds the workers' capacity, so a backlog builds and drains in each period.
		settings: &queueboxv1.Queue{Queue: "thumbnails"}, initial: 20, rate: 8, period: 45 * time.Second,
		message: func(n int) item {
			return newItem(id("img", n), attributes{"bucket": "uploads"},
				object{"source": "uploads/" + id("img", n) + ".jpg", "widths": []int{160, 640, 1280}, "format": "webp"})
		},
		workers: []string{"media-1", "media-2"}, handle: succeed(750*time.Millisecond, object{"files_written": 3}),
	}, {
		settings: &queueboxv1.Queue{
			Queue: "webhooks", MaxAttempts: new(int32(4)), RetryPolicy: &queueboxv1.RetryPolicy{MinBackoffMs: new(int64(1000)), MaxBackoffMs: new(int64(8000)), Jitter: new(0.2)},
		},
		initial: 120, rate: 5, period: 100 * time.Second,
		message: func(n int) item {
			event := pick(n, "order.created", "order.shipped", "payment.captured")
			return newItem(id("evt", n), attributes{"event": event}, object{
				"sequence": n, "event": event, "url": fmt.Sprintf("https://shop-%d.example.com/hooks", n%37),
				"order": object{"id": id("ord", n), "total_cents": 1500 + n*731%20000, "currency": "EUR", "items": []object{{"sku": id("sku", n%50), "quantity": 1 + n%3}}},
			})
		},
		workers: []string{"dispatcher-1", "dispatcher-2"}, handle: deliverWebhook,
	}, {
		settings: &queueboxv1.Queue{Queue: "invoices"}, paused: true, initial: 240, rate: 1,
		message: func(n int) item {
			return newItem(id("inv", n), attributes{"plan": pick(n, "starter", "team", "enterprise")},
				object{"customer_id": id("cus", n%900), "amount_cents": pick(n, 900, 4900, 24900), "currency": "USD"})
		},
		workers: []string{"billing-1"}, handle: succeed(300*time.Millisecond, object{"status": "issued"}),
	}, {
		settings: &queueboxv1.Queue{Queue: "report-exports"}, initial: 35, rate: 0.2,
		message: func(n int) item {
			return newItem(id("export", n), attributes{"format": "csv"}, object{"report": pick(n, "sales", "refunds", "inventory"), "days": 30})
		},
		workers: []string{"exporter-1"}, workerQueue: "reports-export", handle: succeed(time.Second, object{"status": "exported"}),
	}, {
		settings: &queueboxv1.Queue{Queue: "ledger", DefaultLeaseMs: new(int64(10_000))}, initial: 30, rate: 4, period: 80 * time.Second,
		message: func(n int) item {
			account := id("acct", 1+n%20)
			if n <= 12 { // messages 1 to 12 share an ordering key; 1 hangs and blocks 2 to 12
				account = id("acct", 0)
			}
			return newItem(id("entry", n), attributes{"type": pick(n, "charge", "refund", "payout")},
				object{"sequence": n, "account": account, "amount_cents": 100 + n*977%50000}, queuebox.WithOrderingKey(account))
		},
		workers: []string{"ledger-1", "ledger-2"}, handle: postEntry,
	}, {
		settings: &queueboxv1.Queue{Queue: "sms", MaxClaimsPerSecond: new(float64(3))}, initial: 150, rate: 3, period: 2 * time.Minute,
		message: func(n int) item {
			return newItem(id("sms", n), attributes{"campaign": "delivery-updates"},
				object{"customer_id": id("cus", n%900), "text": "Order " + id("ord", n) + " arrives today."})
		},
		workers: []string{"sms-gateway-1"}, handle: succeed(200*time.Millisecond, object{"segments": 1}),
	}, {
		settings: &queueboxv1.Queue{Queue: "reminders"}, initial: 60, rate: 0.3,
		message: func(n int) item {
			return newItem(id("reminder", n), attributes{"kind": pick(n, "abandoned-cart", "trial-ending")},
				object{"customer_id": id("cus", n%900), "channel": "push"}, queuebox.WithDelay(time.Duration(2+n%20)*time.Minute))
		},
		workers: []string{"notifier-1"}, handle: succeed(100*time.Millisecond, object{"status": "sent"}),
	}}
}

// deliverWebhook simulates webhook failures. Some messages fail on every attempt, with one of four
// errors. About a fifth of the others succeed only after retries.
func deliverWebhook(ctx context.Context, j *job) (object, error) {
	result, err := succeed(300*time.Millisecond, object{"status": 200})(ctx, j)
	switch n := sequence(j); {
	case n%17 == 0:
		return nil, fmt.Errorf("POST %q: HTTP 503 Service Unavailable (request %s)", j.Data["url"], id("req", n*10+int(j.Attempt)))
	case n%29 == 0:
		return nil, queuebox.Reject("endpoint_gone", fmt.Errorf("HTTP 410 Gone: subscription %s was deleted", id("sub", n)))
	case n%43 == 0:
		return nil, fmt.Errorf("dial tcp 192.0.2.%d:443: i/o timeout", n%250)
	case n%59 == 0:
		return nil, queuebox.Reject("no_secret", fmt.Errorf("endpoint %s has no signing secret", id("ep", n)))
	case n%5 == 0 && int(j.Attempt) <= 1+n%3:
		return nil, fmt.Errorf("POST %q: %s", j.Data["url"], pick(int(j.Attempt), "connection reset by peer", "HTTP 429 Too Many Requests", "HTTP 502 Bad Gateway"))
	}
	return result, err
}

// postEntry hangs on the first attempt of the first message, until the claim is revoked.
func postEntry(ctx context.Context, j *job) (object, error) {
	if sequence(j) == 1 && j.Attempt == 1 {
		<-ctx.Done()
	}
	return succeed(200*time.Millisecond, object{"status": "posted"})(ctx, j)
}

// succeed returns a handler that sleeps for a random time and then returns result. The mean
// parameter sets the average sleep time.
func succeed(mean time.Duration, result object) handler {
	return func(ctx context.Context, _ *job) (object, error) {
		return result, sleep(ctx, mean/2+rand.N(mean)) //nolint:gosec // only varies the sample traffic
	}
}

func newItem(key string, a attributes, data object, options ...queuebox.EnqueueOption) item {
	return item{Data: data, Options: append(options, queuebox.WithIdempotencyKey(key), queuebox.WithAttributes(a))}
}

func sequence(j *job) int {
	n, _ := j.Data["sequence"].(float64)
	return int(n)
}

// id returns an identifier such as "ord_10042".
func id(prefix string, n int) string { return fmt.Sprintf("%s_%d", prefix, 10000+n) }

func pick[T any](n int, values ...T) T { return values[n%len(values)] }
