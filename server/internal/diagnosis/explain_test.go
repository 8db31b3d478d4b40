package diagnosis

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// The expected phrases are documented in docs/guides/troubleshoot.md.
func TestExplanations(t *testing.T) {
	now := time.Date(2026, time.March, 1, 12, 0, 0, 0, time.UTC)
	later, before := now.Add(90*time.Second+time.Millisecond), now.Add(-time.Second)
	const laterText, beforeText = "2026-03-01T12:01:30.001Z", "2026-03-01T11:59:59Z"
	head := storage.Ref{QueueID: 1, Position: 7}
	id := wireid.Message(head)
	pending := storage.Message{Ref: storage.Ref{QueueID: 1, Position: 9}, ReadyTime: before}
	with := func(m storage.Message, change func(m *storage.Message)) storage.Message {
		change(&m)
		return m
	}
	leased := with(pending, func(m *storage.Message) {
		m.State, m.WorkerID, m.LeaseEnd, m.Attempt, m.MaxAttempts = storage.StateProcessing, "w 1", later, 2, 3
	})
	over := with(leased, func(m *storage.Message) { m.LeaseEnd = now })
	finished := func(s storage.State, why storage.DeadReason) storage.Message {
		return with(pending, func(m *storage.Message) { m.State, m.FinishTime, m.DeadReason = s, before, why })
	}
	member := func(m storage.Message) storage.Message {
		return with(m, func(m *storage.Message) { m.GroupKey = "g" })
	}
	delayed := with(pending, func(m *storage.Message) { m.ReadyTime = later })
	for name, tc := range map[string]struct {
		x        storage.Explanation
		blockers []string
		earliest time.Time
		blocking string
	}{
		"ready":            {x: storage.Explanation{Message: pending, Ahead: 3}, earliest: now},
		"ready this tick":  {x: storage.Explanation{Message: with(pending, func(m *storage.Message) { m.ReadyTime = now })}, earliest: now},
		"many ahead":       {x: storage.Explanation{Message: pending, Ahead: -1}, earliest: now},
		"delayed":          {x: storage.Explanation{Message: delayed}, blockers: []string{"delayed until " + laterText}, earliest: later},
		"paused, delayed":  {x: storage.Explanation{Message: delayed, Paused: true}, blockers: []string{"paused", "delayed until " + laterText}},
		"retry":            {x: storage.Explanation{Message: with(delayed, func(m *storage.Message) { m.Attempt = 1 })}, blockers: []string{"waiting for a retry until " + laterText}, earliest: later},
		"leased":           {x: storage.Explanation{Message: leased}, blockers: []string{`leased by "w 1" until ` + laterText}, earliest: later},
		"leased, no name":  {x: storage.Explanation{Message: with(leased, func(m *storage.Message) { m.WorkerID = "" })}, blockers: []string{"leased by an unnamed worker until " + laterText}, earliest: later},
		"last attempt":     {x: storage.Explanation{Message: with(leased, func(m *storage.Message) { m.Attempt = 3 }), LastAttempt: true}, blockers: []string{`leased by "w 1" until ` + laterText, "last attempt: 3 of 3"}},
		"cancel requested": {x: storage.Explanation{Message: leased, CancelRequested: true}, blockers: []string{`leased by "w 1" until ` + laterText, "cancel requested"}},
		"lease expired":    {x: storage.Explanation{Message: over}, earliest: now},
		"lease expired, paused": {
			x: storage.Explanation{Message: over, Paused: true}, blockers: []string{"paused", "lease expired at 2026-03-01T12:00:00Z, will be reclaimed"},
		},
		"lease expired on the last attempt": {x: storage.Explanation{Message: over, LastAttempt: true}, blockers: []string{"last attempt: 2 of 3"}},
		"unhandled": {
			x: storage.Explanation{Message: with(delayed, func(m *storage.Message) {
				m.ReasonCode = "unhandled"
				m.LastError = "no handler (unhandled since " + beforeText + ")"
			})},
			blockers: []string{"unhandled since " + beforeText + ", delayed until " + laterText + `: "no handler"`},
			earliest: later,
		},
		"result dropped": {
			x:        storage.Explanation{Message: with(finished(storage.StateCompleted, 0), func(m *storage.Message) { m.ReasonCode = "result_dropped" })},
			blockers: []string{"finished: completed (result dropped) at " + beforeText},
		},
		"behind":                {x: storage.Explanation{Message: pending, Parked: true, Head: head}, blockers: []string{"behind message " + id + " of its key"}, blocking: id},
		"blocked":               {x: storage.Explanation{Message: pending, Parked: true, Head: head, HeadState: storage.StateDead}, blockers: []string{"key blocked by dead message " + id}, blocking: id},
		"key is advancing":      {x: storage.Explanation{Message: with(pending, func(m *storage.Message) { m.OrderingKey = "k" }), Parked: true}, blockers: []string{"waiting for its ordering key to advance"}},
		"default group is full": {x: storage.Explanation{Message: with(pending, func(m *storage.Message) { m.DefaultGroup = true }), Parked: true}, blockers: []string{"waiting for a slot in the default group"}},
		"head waits for its group": {
			x:        storage.Explanation{Message: with(member(pending), func(m *storage.Message) { m.OrderingKey = "k" }), Parked: true},
			blockers: []string{`waiting for a slot in group "g"`},
		},
		"member's lease expired": {
			x:        storage.Explanation{Message: member(over)},
			blockers: []string{`waiting for a slot in group "g"`, "lease expired at 2026-03-01T12:00:00Z, will be reclaimed"},
		},
		"replaced while running": {
			x:        storage.Explanation{Message: with(leased, func(m *storage.Message) { m.Flow.ReplacedBy = head }), CancelRequested: true},
			blockers: []string{`leased by "w 1" until ` + laterText, "replaced by message " + id},
		},
		"limits":                     {x: storage.Explanation{Message: pending, InFlightLimit: true, RateLimit: true, Ahead: 2}, blockers: []string{"max_in_flight limit reached", "rate limit reached"}},
		"expired":                    {x: storage.Explanation{Message: with(pending, func(m *storage.Message) { m.ExpireTime = now })}, blockers: []string{"expired at 2026-03-01T12:00:00Z"}},
		"expires before it is ready": {x: storage.Explanation{Message: with(delayed, func(m *storage.Message) { m.ExpireTime = later })}, blockers: []string{"delayed until " + laterText}},
		"completed":                  {x: storage.Explanation{Message: finished(storage.StateCompleted, 0), Paused: true}, blockers: []string{"finished: completed at " + beforeText}},
		"dead":                       {x: storage.Explanation{Message: finished(storage.StateDead, storage.DeadReasonLeaseExpired)}, blockers: []string{"finished: dead (LEASE_EXPIRED) at " + beforeText}},
		"cancelled":                  {x: storage.Explanation{Message: finished(storage.StateCancelled, 0)}, blockers: []string{"finished: cancelled at " + beforeText}},
		"settling":                   {x: storage.Explanation{Message: finished(storage.StateCompleted, 0), Settling: true}, blockers: []string{"settled by a client transaction: completed"}},
		"settling, retry":            {x: storage.Explanation{Message: pending, Settling: true}, blockers: []string{"settled by a client transaction: retry"}},
	} {
		t.Run(name, func(t *testing.T) {
			tc.x.Now = now
			got := explain(&messageFacts{Explanation: tc.x})
			require.Equal(t, tc.blockers, got.Blockers)
			require.Equal(t, len(tc.blockers) == 0, got.Claimable, "a message is claimable exactly if it has no blockers")
			require.Equal(t, tc.blocking, got.BlockingMessageID)
			require.Equal(t, tc.x.Ahead, got.Ahead)
			if tc.earliest.IsZero() {
				require.Zero(t, got.EarliestClaim)
			} else {
				require.Equal(t, tc.earliest, got.EarliestClaim)
			}
		})
	}
}
