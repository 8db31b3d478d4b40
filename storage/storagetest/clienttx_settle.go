package storagetest

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// clientTxActions lists the settlements available in a client transaction.
var clientTxActions = []storage.Action{storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter}

func outcomeText(o storage.Outcome) string {
	return map[storage.Outcome]string{
		storage.OutcomeCompleted: "COMPLETED", storage.OutcomeRetried: "RETRIED", storage.OutcomeDead: "DEAD",
		storage.OutcomeCancelled: "CANCELLED", storage.OutcomeReleased: "RELEASED",
	}[o]
}

// requireMarked asserts that Settle, Renew and the TransactionOutcome SQL statement all report that
// claim c is already settled with the given outcome (S5, S6, S12). The parameter named "as" is the
// action that settled the claim.
func (e *env) requireMarked(t *testing.T, c storage.Claimed, as storage.Action, outcome storage.Outcome) storage.Settled {
	t.Helper()
	same := e.settle(t, settlement(c, as))[0]
	require.Equal(t, storage.ItemAlreadySettled, same.Status, "S5: the same settlement")
	require.Equal(t, outcome, same.Outcome)
	for _, other := range actions {
		if other.action == as {
			continue
		}
		got := e.settle(t, settlement(c, other.action))[0]
		require.Equal(t, storage.ItemSettled, got.Status, "S6: %s", other.name)
		require.Equal(t, outcome, got.Outcome)
	}
	renewed := e.renew(t, renewal(c, lease))[0]
	require.Equal(t, storage.ItemSettled, renewed.Status, "S12: a late renewal")
	require.Equal(t, outcome, renewed.Outcome)
	require.Equal(t, outcomeText(outcome), e.readOutcome(t, c)[0])
	return same
}

func clientTxSettle(t *testing.T, e *env, level string) {
	for _, act := range actions[:3] {
		t.Run(act.name, func(t *testing.T) {
			e := e.withQueue(e.newQueue(t, settings()))
			// Settle two identical messages: mine in a client transaction and control with
			// Store.Settle. The results must match.
			e.enqueueN(t, 2)
			control, mine := e.claimOne(t), e.claimOne(t)
			s := e.begin(t, level)
			rows, err := e.mark(s, t, mine, act.action)
			require.NoError(t, err)
			require.Len(t, rows, 1)
			require.Equal(t, outcomeText(act.outcome), rows[0][0])
			require.Equal(t, storage.StateProcessing, e.get(t, mine.Message.Ref).State, "an uncommitted mark is invisible")
			require.Empty(t, e.finishMarks(t).Finished, "nothing to finish yet")
			require.NoError(t, s.Commit())

			require.Equal(t, storage.ItemApplied, e.settle(t, settlement(control, act.action))[0].Status)
			wantResult := e.settle(t, settlement(control, act.action))[0]
			check := func(when string) {
				require.Equal(t, wantResult, e.requireMarked(t, mine, act.action, act.outcome), when)
				want, got := e.get(t, control.Message.Ref), e.get(t, mine.Message.Ref)
				want.Ref, got.Ref = storage.Ref{}, storage.Ref{}
				require.Equal(t, want, got, "%s: must match the message settled through the store", when)
				stats, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
				require.NoError(t, err)
				require.Equal(t, [3]int64{2, 0, 0}, [3]int64{stats.Completed + stats.Dead + stats.Delayed(), stats.Running, stats.LeaseExpired}, when)
			}
			check("before it is finished")
			e.requireUnchanged(t, func() {
				e.sweep(t, mine.Message.Ref)
				require.Empty(t, e.claimN(t, 10), "a settling message is not claimable")
			})
			done := e.finishMarks(t)
			require.Equal(t, []storage.AppliedMark{{Ref: mine.Message.Ref, Outcome: act.outcome, DeadReason: wantResult.DeadReason}}, done.Finished)
			require.Empty(t, e.finishMarks(t).Finished, "once")
			check("after it is finished")
			if act.action == storage.ActionRetry {
				require.Equal(t, []storage.QueueReady{{QueueID: e.queue.ID, ReadyTime: wantResult.AvailableTime}}, done.Ready)
				e.advance(t, time.Minute)
				require.Len(t, e.claimN(t, 10), 2, "both messages are redelivered")
			}
		})
	}
}

func clientTxMarkRolledBack(t *testing.T, e *env, level string) {
	e.enqueueOne(t)
	c := e.claimOne(t)
	for _, a := range clientTxActions {
		e.requireUnchanged(t, func() {
			s := e.begin(t, level)
			rows, err := e.mark(s, t, c, a)
			require.NoError(t, err)
			require.Len(t, rows, 1)
			require.NoError(t, s.Rollback())
		})
	}
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, lease))[0].Status, "the claim is still held")
	require.Nil(t, e.readOutcome(t, c))
	e.complete(t, c)
}

// clientTxFence checks that a client transaction cannot settle a message if the message id or claim
// token is wrong, the message is not claimed, or the lease has expired.
func clientTxFence(t *testing.T, e *env, level string) {
	other := e.withQueue(e.newQueue(t, settings()))
	other.enqueueOne(t)
	foreign := other.claimOne(t)
	e.enqueueN(t, 3)
	c, pending := e.claimOne(t), e.claimOneAs(t, "w", 2*lease)
	require.Equal(t, storage.ItemApplied, e.settle(t, settlementOf(pending.Message.Ref, pending.Token, storage.ActionRelease))[0].Status)
	over := e.claimOneAs(t, "w", time.Second)
	gone := storage.Claimed{Message: storage.Message{Ref: storage.Ref{QueueID: e.queue.ID, Position: 1 << 60}}, Token: c.Token}
	wrong := c
	wrong.Token[3] ^= 1
	none := c
	none.Token = storage.Token{}
	e.advance(t, time.Second)
	refused := map[string]storage.Claimed{
		"another queue": foreign, "no such message": gone, "wrong token": wrong, "no token": none,
		"not claimed": pending, "lease expired": over,
	}
	e.requireUnchanged(t, func() {
		for name, bad := range refused {
			for _, a := range clientTxActions {
				s := e.begin(t, level)
				rows, err := e.mark(s, t, bad, a)
				require.NoError(t, err, name)
				require.Empty(t, rows, name)
				require.NoError(t, s.Commit())
			}
		}
		for _, id := range malformedClaims(c) {
			s := e.begin(t, level)
			rows, err := s.Query(e.sqlOf(t, storage.TransactionComplete), id[0], id[1], nil)
			require.NoError(t, err)
			require.Empty(t, rows, "%q", id)
			require.NoError(t, s.Rollback())
		}
	})
	// The settlement statement accepts the valid claim exactly once.
	s := e.begin(t, level)
	rows, err := e.mark(s, t, c, storage.ActionComplete)
	require.NoError(t, err)
	require.Len(t, rows, 1)
	rows, err = e.mark(s, t, c, storage.ActionComplete)
	require.NoError(t, err)
	require.Empty(t, rows, "a second mark in the same transaction")
	require.NoError(t, s.Commit())
	// The outcome statement finds the settlement only with the well-formed id and token.
	require.NotNil(t, e.readOutcome(t, c))
	s = e.begin(t, level)
	for _, id := range malformedClaims(c) {
		rows, err = s.Query(e.sqlOf(t, storage.TransactionOutcome), id[0], id[1])
		require.NoError(t, err)
		require.Empty(t, rows, "%q", id)
	}
	require.NoError(t, s.Commit())
}

// malformedClaims returns invalid {message id, claim token} pairs, most of them derived from the
// valid pair of c.
func malformedClaims(c storage.Claimed) [][2]string {
	id, token := wireid.Message(c.Message.Ref), wireid.Token(c.Token)
	return [][2]string{
		{"", ""},
		{id, ""},
		{"", token},
		{"m", "t"},
		{"nonsense", "nonsense"},
		{strings.ToUpper(id), token},
		{id + "0", token},
		{id, token[1:]},
		{token, id},
		// The next two pairs replace the last character of the id or token with one that is not in
		// the encoding's alphabet ("!" or "u"). The last character holds only checksum bits, so the
		// remaining characters still identify the claim.
		{id[:len(id)-1] + "!", token},
		{id, token[:len(token)-1] + "u"},
	}
}

// requireSkipsLocked asserts that Claim skips the row that a client transaction has locked and
// returns no messages. It does nothing on a backend without row locks, where Claim would block.
func (e *env) requireSkipsLocked(t *testing.T, why string) {
	t.Helper()
	if e.caps.RowLocks {
		require.Empty(t, e.claimN(t, 10), why)
	}
}

func clientTxLeaseEnds(t *testing.T, e *env, level string) {
	e.enqueueOne(t)
	var c storage.Claimed
	var s ClientSession
	for {
		c = e.claimOneAs(t, "w", briefLease)
		s = e.begin(t, level)
		rows, err := e.mark(s, t, c, storage.ActionComplete)
		require.NoError(t, err)
		if len(rows) > 0 || e.clockNow(t).Before(c.Message.LeaseEnd) {
			require.Len(t, rows, 1)
			break
		}
		// The lease expired while the session was connecting, so claim the message again.
		require.NoError(t, s.Rollback())
	}
	e.waitClock(t, c.Message.LeaseEnd)
	e.requireSkipsLocked(t, "the row lock protects the claim after lease expiry")
	if e.caps.RowLocks {
		got := e.renew(t, renewal(c, lease))[0]
		require.Equal(t, storage.ItemUnknown, got.Status, "the renewal times out on the row lock")
		e.sweep(t, c.Message.Ref)
	}
	require.NoError(t, s.Commit())
	e.requireEmptyClaim(t)
	e.requireMarked(t, c, storage.ActionComplete, storage.OutcomeCompleted)
	require.Len(t, e.finishMarks(t).Finished, 1)
	e.requireMarked(t, c, storage.ActionComplete, storage.OutcomeCompleted)
	require.Equal(t, storage.StateCompleted, e.get(t, c.Message.Ref).State)
}

func clientTxDuplicateWhileOpen(t *testing.T, e *env) {
	ref := e.enqueueOne(t, idempotent("k", "x"))
	s := e.begin(t, e.anyLevel())
	defer func() { _ = s.Rollback() }()
	rows, err := e.mark(s, t, e.claimOne(t), storage.ActionComplete)
	require.NoError(t, err)
	require.Len(t, rows, 1)
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{e.message(idempotent("k", "x"))}})
	require.NoError(t, err)
	require.Equal(t, storage.Enqueued{Status: storage.EnqueueDuplicate, Ref: ref, State: storage.StateProcessing}, res.Items[0])
}

func clientTxRollbackLate(t *testing.T, e *env, level string) {
	e.enqueueOne(t)
	c := e.claimOneAs(t, "w", time.Second)
	s := e.begin(t, level)
	_, err := e.mark(s, t, c, storage.ActionDeadLetter)
	require.NoError(t, err)
	e.advance(t, 2*time.Second)
	e.requireSkipsLocked(t, "held")
	require.NoError(t, s.Rollback())
	next := e.claimOne(t)
	require.Equal(t, c.Message.Ref, next.Message.Ref)
	require.EqualValues(t, 2, next.Message.Attempt)
	require.Empty(t, e.finishMarks(t).Finished)
}

func clientTxKilled(t *testing.T, e *env, level string) {
	e.enqueueOne(t)
	c := e.claimOneAs(t, "w", time.Second)
	s := e.begin(t, level)
	_, err := e.mark(s, t, c, storage.ActionComplete)
	require.NoError(t, err)
	s.Kill()
	e.advance(t, time.Second)
	// The database detects the dropped connection asynchronously.
	require.Eventually(t, func() bool {
		got := e.claimN(t, 1)
		return len(got) == 1 && got[0].Message.Attempt == 2
	}, hangTimeout, pollEvery)
	require.Empty(t, e.finishMarks(t).Finished)
}

// clientTxLocked makes a client transaction's settlement statement wait for a row lock until the
// lease has expired. The statement must then reject the claim.
func clientTxLocked(t *testing.T, e *env, level string) {
	for _, how := range []struct {
		name string
		kind LockKind
	}{{"locked", LockOnly}, {"updated", LockAndUpdate}} {
		t.Run(how.name, func(t *testing.T) {
			e := e.withQueue(e.newQueue(t, settings()))
			e.enqueueOne(t)
			c := e.claimOneAs(t, "w", 400*time.Millisecond)
			release := e.in.LockRow(t, c.Message.Ref, how.kind)
			var (
				wg       sync.WaitGroup
				rows     [][]string
				err      error
				finished atomic.Bool
			)
			wg.Go(func() {
				defer finished.Store(true)
				s := e.begin(panicT{}, level)
				rows, err = e.mark(s, panicT{}, c, storage.ActionComplete)
				if err == nil && len(rows) > 0 {
					err = s.Commit()
					return
				}
				_ = s.Rollback()
			})
			e.awaitLockWait(t, &finished, c.Message.LeaseEnd)
			e.waitClock(t, c.Message.LeaseEnd)
			release()
			wg.Wait()
			require.Empty(t, rows, "refused")
			if err != nil {
				require.True(t, e.in.ClientTx.Conflict(err), "want a retryable conflict, got %v", err)
			}
			require.Empty(t, e.finishMarks(t).Finished)
			next := e.claimOne(t)
			require.EqualValues(t, 2, next.Message.Attempt)
			e.complete(t, next)
		})
	}
}

// panicT is a require.TestingT that panics on failure, for use outside the test goroutine.
type panicT struct{}

func (panicT) Errorf(format string, _ ...any) { panic(format) }
func (panicT) FailNow()                       { panic("failed") }

// awaitLockWait waits until a database session is blocked on a lock or finished is true. If the
// backend cannot report lock waits, it sleeps briefly instead.
//
// The caller sets finished when the statement under test returns. The test fails if that happens
// before leaseEnd, because the statement may skip the lock wait only if the lease has expired.
func (e *env) awaitLockWait(t *testing.T, finished *atomic.Bool, leaseEnd time.Time) {
	t.Helper()
	if e.in.Waiting == nil {
		time.Sleep(50 * time.Millisecond)
		return
	}
	eventually(t, "the statement waits for the row", func() bool {
		if finished.Load() {
			require.False(t, e.clockNow(t).Before(leaseEnd), "the statement did not wait for the row")
			return true
		}
		return e.in.Waiting(t)
	})
}

func clientTxOutcome(t *testing.T, e *env) {
	for _, act := range actions {
		e.enqueueOne(t)
		c := e.claimOne(t)
		require.Nil(t, e.readOutcome(t, c), "not settled")
		want := settlement(c, act.action)
		if act.action != storage.ActionRelease {
			row := e.commitMark(t, want)
			require.Equal(t, row, e.readOutcome(t, c), "from the mark")
			wrong := c
			wrong.Token[0] ^= 1
			require.Nil(t, e.readOutcome(t, wrong), "by token")
			e.finishMarks(t)
			require.Equal(t, row, e.readOutcome(t, c), "after ApplyMarks")
			continue
		}
		require.Equal(t, storage.ItemApplied, e.settle(t, want)[0].Status)
		require.Equal(t, "RELEASED", e.readOutcome(t, c)[0], "settled through the store")
	}
}

func clientTxLastAttempt(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	row := e.commitMark(t, settlement(c, storage.ActionRetry))
	require.Equal(t, []string{"DEAD", "ATTEMPTS_EXHAUSTED"}, row[:2])
	m := e.get(t, ref)
	require.Equal(t, storage.StateDead, m.State)
	require.Equal(t, storage.DeadReasonAttemptsExhausted, m.DeadReason)
	e.requireMarked(t, c, storage.ActionRetry, storage.OutcomeDead)
	e.finishMarks(t)
	e.requireDead(t, ref, storage.DeadReasonAttemptsExhausted, 1)
	e.requireMarked(t, c, storage.ActionRetry, storage.OutcomeDead)
}

func clientTxCancelled(t *testing.T, e *env) {
	for _, a := range clientTxActions {
		ref := e.enqueueOne(t)
		c := e.claimOne(t)
		require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
		row := e.commitMark(t, settlement(c, a))
		want := map[storage.Action]string{storage.ActionComplete: "COMPLETED", storage.ActionRetry: "CANCELLED", storage.ActionDeadLetter: "DEAD"}[a]
		require.Equal(t, want, row[0])
		state := e.get(t, ref).State
		require.Equal(t, state, e.cancel(t, ref), "Cancel reports the marked outcome")
		inState := storage.ListMessagesParams{States: []storage.State{state}, Limit: 10}
		require.Equal(t, newest(ref), messageRefs(e.list(t, inState)), "a state filter matches the marked outcome")
		e.finishMarks(t)
		require.Equal(t, newest(ref), messageRefs(e.list(t, inState)))
		require.Equal(t, state, e.get(t, ref).State)
		require.Nil(t, e.in.Row(t, ref))
	}
}

func clientTxExpired(t *testing.T, e *env) {
	ref := e.enqueueOne(t, expires(e.now.Add(time.Second)))
	c := e.claimOne(t)
	e.advance(t, 2*time.Second)
	row := e.commitMark(t, settlement(c, storage.ActionRetry))
	require.Equal(t, []string{"DEAD", "EXPIRED"}, row[:2])
	e.finishMarks(t)
	e.requireDead(t, ref, storage.DeadReasonExpired, 1)
	// A completion succeeds even after the expire time.
	e.enqueueOne(t, expires(e.now.Add(time.Second)))
	c = e.claimOne(t)
	e.advance(t, 2*time.Second)
	require.Equal(t, "COMPLETED", e.commitMark(t, settlement(c, storage.ActionComplete))[0])
}

func clientTxRetryDelay(t *testing.T, e *env) {
	retry := func(c storage.Claimed, has bool, d time.Duration) storage.Settlement {
		return storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionRetry, HasDelay: has, Delay: d}
	}
	e.enqueueOne(t)
	c := e.claimOne(t)
	e.commitMark(t, retry(c, false, 0))
	sameTime(t, e.now.Add(time.Second), e.settle(t, settlement(c, storage.ActionRetry))[0].AvailableTime, "the policy, first attempt")
	sameTime(t, e.now.Add(time.Second), e.get(t, c.Message.Ref).ReadyTime, "ready time before ApplyMarks")
	e.finishMarks(t)
	sameTime(t, e.now.Add(time.Second), e.get(t, c.Message.Ref).ReadyTime, "ready time after ApplyMarks")
	e.requireEmptyClaim(t)
	e.advance(t, time.Second)
	c = e.claimOne(t)
	e.commitMark(t, retry(c, false, 0))
	e.finishMarks(t)
	sameTime(t, e.now.Add(2*time.Second), e.get(t, c.Message.Ref).ReadyTime, "the policy, second attempt")
	e.advance(t, 2*time.Second)
	c = e.claimOne(t)
	e.commitMark(t, retry(c, true, 0))
	e.finishMarks(t)
	c = e.claimOne(t)
	e.commitMark(t, retry(c, true, 250*time.Millisecond))
	// The retry delay starts when the client transaction records the retry. If the delay elapses
	// before ApplyMarks runs, ApplyMarks sets the ready time to the current time.
	at := e.now
	e.advance(t, time.Minute)
	done := e.finishMarks(t)
	sameTime(t, e.now, done.Ready[0].ReadyTime, "nothing becomes claimable in the past")
	sameTime(t, at.Add(250*time.Millisecond), e.settle(t, settlement(c, storage.ActionRetry))[0].AvailableTime, "a replay returns the time recorded in the mark")
	require.EqualValues(t, 5, e.claimOne(t).Message.Attempt)
}

func clientTxErrorText(t *testing.T, e *env) {
	for _, text := range []string{
		"", "short", strings.Repeat("x", 2000), strings.Repeat("x", 2001), strings.Repeat("ü", 1001), "x" + strings.Repeat("ü", 1000),
		strings.Repeat("€", 667), "x" + strings.Repeat("€", 700), strings.Repeat("😀", 501), "xyz" + strings.Repeat("😀", 600),
	} {
		e.enqueueOne(t)
		c := e.claimOne(t)
		e.commitMark(t, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionDeadLetter, Error: text, ReasonCode: "bad"})
		e.finishMarks(t)
		got := e.get(t, c.Message.Ref)
		require.True(t, strings.HasPrefix(text, got.LastError))
		require.LessOrEqual(t, len(got.LastError), 2000)
		if len(text) > 2000 {
			require.Greater(t, len(got.LastError), 1996)
		} else {
			require.Equal(t, text, got.LastError)
		}
		require.Equal(t, "bad", got.ReasonCode)
	}
	e.enqueueOne(t)
	c := e.claimOne(t)
	for _, code := range []string{strings.Repeat("x", 256), "a\x00b"} {
		s := e.begin(t, e.anyLevel())
		_, err := e.markAs(s, t, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionDeadLetter, ReasonCode: code})
		require.Error(t, err)
		require.True(t, e.in.ClientTx.Refused(err), "%v", err)
		require.NoError(t, s.Rollback())
	}
}

func clientTxFinishedOnce(t *testing.T, e *env) {
	const n = 60
	e.enqueueN(t, n)
	claimed := e.claimN(t, n)
	for _, c := range claimed {
		e.commitMark(t, settlement(c, storage.ActionComplete))
	}
	var (
		wg   sync.WaitGroup
		lock sync.Mutex
		seen = map[storage.Ref]int{}
	)
	for _, store := range []storage.Store{e.store, e.replica, e.store, e.replica} {
		wg.Go(func() {
			for range 20 {
				res, err := store.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 7})
				if err != nil {
					continue
				}
				lock.Lock()
				for _, f := range res.Finished {
					seen[f.Ref]++
				}
				lock.Unlock()
			}
		})
	}
	wg.Wait()
	for _, f := range e.finishMarks(t).Finished {
		seen[f.Ref]++
	}
	require.Len(t, seen, n)
	for ref, times := range seen {
		require.Equal(t, 1, times, "%v", ref)
	}
	stats, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, n, stats.Completed)
}

func clientTxFinishLocked(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	claimed := e.claimN(t, 3)
	for _, c := range claimed {
		e.commitMark(t, settlement(c, storage.ActionComplete))
	}
	release := e.in.LockRow(t, claimed[1].Message.Ref, LockOnly)
	require.Len(t, e.finishMarks(t).Finished, 2, "the others are finished")
	require.Equal(t, storage.StateCompleted, e.get(t, claimed[1].Message.Ref).State, "the outcome is visible before ApplyMarks")
	release()
	require.Equal(t, claimed[1].Message.Ref, e.finishMarks(t).Finished[0].Ref)
}
