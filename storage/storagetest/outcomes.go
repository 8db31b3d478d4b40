package storagetest

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// outcomeTests checks that Settle, Revoke and client transactions choose the same outcome as
// core.Decide for every combination of inputs. That function's logic is duplicated in SQL, both in
// PostgreSQL's Settle and Revoke and in the statements that applications run to settle a message.
func outcomeTests() []testCase {
	return []testCase{
		{name: "S4_S14_E7_settle_matches_the_outcome_table", clocks: settable, run: settleOutcomes},
		{name: "S4_S14_E7_revoke_matches_the_outcome_table", clocks: settable, run: revokeOutcomes},
		{name: "E12_S4_S14_E7_marks_match_the_outcome_table", clocks: settable, run: markOutcomes, needs: capClientTx, stage: stageClientTx},
	}
}

// forEachAttempt claims one message for each combination of cancellation request or replacement,
// expiry, attempt limit and ordering key.
//
// The callback must end the claim and return the expected outcome, which
// forEachAttempt compares with the stored message.
func forEachAttempt(t *testing.T, e *env, end func(*env, storage.Claimed, core.Attempt) (storage.Outcome, storage.DeadReason)) {
	t.Helper()
	unlimited := settings()
	unlimited.MaxAttempts = 0
	e = e.withQueue(e.newQueue(t, unlimited))
	now := e.now.Add(time.Second)
	var messages []storage.NewMessage
	var attempts []core.Attempt
	for _, cancel := range []bool{false, true} {
		for _, expiry := range []time.Time{{}, now, now.Add(e.tick)} {
			for limit := range int32(3) { // unlimited, last attempt, one attempt left
				for _, key := range []string{"", strconv.Itoa(len(messages))} {
					messages = append(messages, e.message(expires(expiry), maxAttempts(limit), ordered(key)))
					attempts = append(attempts, core.Attempt{CancelRequested: cancel, Expired: expiry.Equal(now), Number: 1, Max: limit})
				}
				if !cancel {
					messages = append(messages, e.message(expires(expiry), maxAttempts(limit), replacing(0), ordered(strconv.Itoa(len(messages)))))
					attempts = append(attempts, core.Attempt{Replaced: true, Expired: expiry.Equal(now), Number: 1, Max: limit})
				}
			}
		}
	}
	refs := e.enqueue(t, messages...)
	claims := e.claimN(t, len(refs))
	require.Equal(t, refs, refsOf(claims))
	e.advanceTo(t, now)
	for i, a := range attempts {
		if a.CancelRequested {
			require.Equal(t, storage.StateProcessing, e.cancel(t, refs[i]))
		}
		if a.Replaced {
			e.enqueueOne(t, replacing(0), ordered(messages[i].OrderingKey))
		}
		outcome, reason := end(e, claims[i], a)
		m := e.get(t, refs[i])
		require.Equal(t, []any{core.StateAfter(outcome), reason}, []any{m.State, m.DeadReason}, "%+v, key %q", a, m.OrderingKey)
	}
}

func settleOutcomes(t *testing.T, e *env) {
	items := []storage.Settlement{{Action: storage.ActionComplete}} // PostgreSQL uses a separate statement for a completion without a result
	for _, act := range actions {
		items = append(items, settlement(storage.Claimed{}, act.action))
	}
	for _, item := range items {
		forEachAttempt(t, e, func(e *env, c storage.Claimed, a core.Attempt) (storage.Outcome, storage.DeadReason) {
			item.Ref, item.Token = c.Message.Ref, c.Token
			outcome, reason := core.Decide(item.Action, a)
			got := e.settle(t, item)[0]
			require.Equal(t, []any{storage.ItemApplied, outcome, reason}, []any{got.Status, got.Outcome, got.DeadReason}, "action %d, %+v", item.Action, a)
			return outcome, reason
		})
	}
}

func revokeOutcomes(t *testing.T, e *env) {
	for _, refund := range []bool{false, true} {
		forEachAttempt(t, e, func(e *env, c storage.Claimed, a core.Attempt) (storage.Outcome, storage.DeadReason) {
			require.True(t, e.revoke(t, c.Message.Ref, refund).Revoked)
			return core.DecideRevoke(refund, a)
		})
	}
}

func markOutcomes(t *testing.T, e *env) {
	reasons := map[storage.DeadReason]string{
		storage.DeadReasonRejected: "REJECTED", storage.DeadReasonExpired: "EXPIRED", storage.DeadReasonAttemptsExhausted: "ATTEMPTS_EXHAUSTED",
	}
	for _, action := range []storage.Action{storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter} {
		forEachAttempt(t, e, func(e *env, c storage.Claimed, a core.Attempt) (storage.Outcome, storage.DeadReason) {
			outcome, reason := core.Decide(action, a)
			require.Equal(t, []string{outcomeText(outcome), reasons[reason]}, e.commitMark(t, settlement(c, action))[:2], "action %d, %+v", action, a)
			require.Equal(t, []storage.AppliedMark{{Ref: c.Message.Ref, Outcome: outcome, DeadReason: reason}}, e.finishMarks(t).Finished)
			return outcome, reason
		})
	}
}
