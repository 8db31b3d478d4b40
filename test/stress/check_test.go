package stress

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Each case is a sequence of requests and responses that either violates one contract rule, or is
// legal but resembles a violation.
func TestCheck(t *testing.T) {
	t.Parallel()
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	at := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	ref := func(p int64) storage.Ref { return storage.Ref{QueueID: 1, Position: p} }
	deliver := func(h *History, p int64, token string, attempt int32, sent, got int) {
		h.Delivered([]Delivery{{Ref: ref(p), Key: "k", Token: token, Attempt: attempt, Sent: at(sent), Received: at(got), Lease: time.Second}})
	}
	settle := func(h *History, p int64, token, action, result, outcome, facts string, sent, got int) {
		h.Settled(Settle{Ref: ref(p), Token: token, Action: action, Status: result, Outcome: outcome, ResponseFields: facts, Sent: at(sent), Received: at(got)})
	}
	two := func(h *History) {
		h.Enqueued(ref(1), "k", at(0), at(1))
		h.Enqueued(ref(2), "k", at(0), at(1))
	}
	cases := map[string]struct {
		blocking []int64
		run      func(h *History)
		want     string
	}{
		"in order": {run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			deliver(h, 2, "b", 1, 25, 50)
			settle(h, 2, "b", "complete", Applied, "completed", "x", 60, 70)
		}},
		"out of order": {want: "O5", run: func(h *History) {
			two(h)
			deliver(h, 2, "b", 1, 10, 20)
		}},
		"enqueue response arrives after completion": {run: func(h *History) {
			h.Enqueued(ref(1), "k", at(0), at(100))
			h.Enqueued(ref(2), "k", at(0), at(1))
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			deliver(h, 2, "b", 1, 110, 120)
		}},
		"enqueue retried after completion": {run: func(h *History) {
			h.Enqueued(ref(1), "k", at(35), at(60))
			h.Enqueued(ref(2), "k", at(60), at(65))
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			deliver(h, 2, "b", 1, 70, 80)
		}},
		"retried enqueue is skipped": {want: "O5", run: func(h *History) {
			h.Enqueued(ref(1), "k", at(35), at(60))
			h.Enqueued(ref(2), "k", at(60), at(65))
			deliver(h, 2, "b", 1, 70, 80)
			settle(h, 2, "b", "complete", Applied, "completed", "x", 82, 86)
			deliver(h, 1, "a", 1, 90, 100)
		}},
		"two leases on one key": {want: "O1", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			deliver(h, 2, "b", 1, 30, 40)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 50, 60)
		}},
		"one key twice in a response": {want: "O3", run: func(h *History) {
			h.Delivered([]Delivery{{Ref: ref(1), Key: "k", Token: "a"}, {Ref: ref(2), Key: "k", Token: "b"}})
		}},
		"two leases on one message": {want: "C1", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			deliver(h, 1, "b", 2, 30, 40)
		}},
		"redelivery after lease expiry": {run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			deliver(h, 1, "b", 2, 30, 1020)
		}},
		"attempt not incremented": {want: "S3", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 2, 10, 20)
			deliver(h, 1, "b", 2, 1030, 1040)
		}},
		"retried head is skipped": {want: "O5", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "retry", Applied, "retried", "x", 30, 40)
			deliver(h, 1, "b", 2, 50, 60)
			deliver(h, 2, "c", 1, 1200, 1300)
		}},
		"redriven ahead of a pending message": {want: "O5", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "dead_letter", Applied, "dead", "x", 30, 40)
			h.Redriven(ref(1), at(50), at(60))
			deliver(h, 2, "b", 1, 70, 80)
		}},
		"redriven ahead of a claimed message": {run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "dead_letter", Applied, "dead", "x", 30, 40)
			deliver(h, 2, "b", 1, 50, 60)
			h.Redriven(ref(1), at(70), at(80))
			deliver(h, 2, "c", 2, 1100, 1110)
		}},
		"redriven ahead of a claim with a lost response": {run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "dead_letter", Applied, "dead", "x", 30, 40)
			h.Redriven(ref(1), at(70), at(80))
			deliver(h, 2, "b", 2, 100, 110)
		}},
		"redriven ahead of a retried message": {want: "O5", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "dead_letter", Applied, "dead", "x", 30, 40)
			deliver(h, 2, "b", 1, 50, 60)
			settle(h, 2, "b", "retry", Applied, "retried", "x", 62, 64)
			h.Redriven(ref(1), at(70), at(80))
			deliver(h, 2, "c", 2, 100, 110)
		}},
		"retry overtakes a redriven message": {want: "O5", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "dead_letter", Applied, "dead", "x", 30, 40)
			deliver(h, 2, "b", 1, 50, 60)
			h.Redriven(ref(1), at(70), at(80))
			settle(h, 2, "b", "retry", Applied, "retried", "x", 90, 95)
			deliver(h, 2, "c", 2, 100, 110)
		}},
		"dead head is skipped": {run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			h.SeenDead(ref(1), at(1020))
			deliver(h, 2, "b", 1, 1030, 1040)
		}},
		"blocking dead head is skipped": {want: "O5", blocking: []int64{1}, run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "dead_letter", Applied, "dead", "x", 30, 40)
			deliver(h, 2, "b", 1, 50, 60)
		}},
		"settled twice": {want: "S7", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
		}},
		"settled in two ways": {want: "S7", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			settle(h, 1, "a", "retry", Applied, "completed", "x", 30, 40)
		}},
		"retry returns different fields": {want: "S5", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			settle(h, 1, "a", "complete", Already, "completed", "y", 50, 60)
		}},
		"conflicting outcomes": {want: "S6", run: func(h *History) {
			two(h)
			deliver(h, 1, "a", 1, 10, 20)
			settle(h, 1, "a", "complete", Applied, "completed", "x", 30, 40)
			settle(h, 1, "a", "retry", Settled, "dead", "", 50, 60)
		}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := NewHistory(c.blocking...)
			c.run(h)
			problems, _ := h.Check()
			if c.want == "" {
				require.Empty(t, problems)
				return
			}
			require.NotEmpty(t, problems)
			require.Equal(t, c.want, problems[0][:len(c.want)], problems[0])
		})
	}
}
