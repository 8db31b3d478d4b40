package clienttx_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// Rules: E12
func TestSettle_SettlementCommitsWithApplicationRows(t *testing.T) {
	onAllEngines(t, everySettlement)
}

func everySettlement(t *testing.T, w *fixture) {
	t.Helper()
	for n, a := range []struct {
		action

		want    queuebox.Outcome
		becomes queueboxv1.MessageState
	}{
		{action{kind: "complete"}, queuebox.OutcomeCompleted, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED},
		{action{kind: "complete", serializable: true}, queuebox.OutcomeCompleted, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED},
		{action{kind: "dead"}, queuebox.OutcomeDead, queueboxv1.MessageState_MESSAGE_STATE_DEAD},
		// S9: an error text may contain NUL and invalid UTF-8.
		{action{kind: "retry", retry: queuebox.RetryAfter(errors.New("la\x00ter\xff"), time.Hour)}, queuebox.OutcomeRetried, queueboxv1.MessageState_MESSAGE_STATE_PENDING},
	} {
		id := w.put(t)
		h := w.claim(t, time.Minute)
		got, err := w.settle(t.Context(), h, a.action, insert(n))
		require.NoError(t, err)
		require.Equal(t, a.want, got.Outcome)
		require.False(t, got.AlreadySettled)
		require.Equal(t, a.becomes, w.state(t, id), "the outcome must be visible right after the commit")
		require.Equal(t, n+1, w.count(t, "invoice"))
		require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrAlreadySettled)
		_, err = h.Complete(t.Context())
		require.ErrorIs(t, err, queuebox.ErrAlreadySettled)
		_, err = w.settle(t.Context(), h, a.action, insert(100))
		require.ErrorIs(t, err, queuebox.ErrAlreadySettled)
		switch a.kind {
		case "complete":
			require.False(t, got.CompleteTime.IsZero())
		case "retry":
			require.Greater(t, time.Until(got.AvailableTime), 50*time.Minute)
		}
	}
}

// Rules: K19
func TestSettle_RetryWithoutACauseHasAnErrorText(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		w.put(t)
		silent := action{kind: "retry", retry: queuebox.RetryAfter(errors.New(""), 0)}
		_, err := w.settle(t.Context(), w.claim(t, time.Minute), silent, insert(0))
		require.NoError(t, err)

		require.NotEmpty(t, w.claim(t, time.Minute).Message().LastError)
	})
}

// Rules: S14
func TestSettle_CancelledHandleSettlesWithItsOwnContext(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		t.Helper()
		id := w.put(t)
		h := w.claim(t, time.Minute)
		_, err := w.client.Cancel(t.Context(), h.Message().Queue, queuebox.Target{MessageID: id})
		require.NoError(t, err)
		<-h.Context().Done()
		got, err := w.settle(h.Context(), h, action{kind: "retry"}, insert(1))
		require.NoError(t, err)
		require.Equal(t, queuebox.OutcomeCancelled, got.Outcome)
	})
}

// Rules: K10
func TestSettle_CommitsAfterTheShutdownSignal(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		t.Helper()
		id := w.put(t)
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(queuebox.ErrStopped)
		_, err := w.settle(ctx, w.claim(t, time.Minute), action{kind: "complete"}, insert(1))
		require.NoError(t, err)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.state(t, id))
		require.Equal(t, 1, w.count(t, "invoice"))
	})
}

// Rules: E12
func TestSettle_FailedWorkKeepsClaim(t *testing.T) {
	onAllEngines(t, workFails)
}

func workFails(t *testing.T, w *fixture) {
	t.Helper()
	id := w.put(t)
	h := w.claim(t, time.Minute)
	errWork := errors.New("errWork")
	_, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
		require.NoError(t, insert(1)(ctx, tx))
		return errWork
	})
	require.ErrorIs(t, err, errWork)
	require.Panics(t, func() {
		_, _ = w.settle(t.Context(), h, action{kind: "complete"}, func(context.Context, tx) error { panic("work") })
	})
	ctx, cancel := context.WithCancel(t.Context())
	_, err = w.settle(ctx, h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
		cancel()
		return insert(2)(ctx, tx)
	})
	require.Error(t, err)
	require.Zero(t, w.count(t, "invoice"))
	require.NoError(t, h.Context().Err(), "still held")
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, w.state(t, id))
	_, err = w.settle(t.Context(), h, action{kind: "complete"}, insert(3))
	require.NoError(t, err)
	require.Equal(t, 1, w.count(t, "invoice"))
}

// endings lists the ways in which a callback can try to end its transaction.
var endings = []struct {
	name    string
	commits bool
	end     func(tx, context.Context) error
}{
	{"Commit method", true, tx.commit},
	{"Rollback method", false, tx.rollback},
	{"COMMIT statement", true, func(tx tx, ctx context.Context) error { return tx.exec(ctx, "COMMIT") }},
	{"ROLLBACK statement", false, func(tx tx, ctx context.Context) error { return tx.exec(ctx, "ROLLBACK") }},
}

func (w *fixture) isPostgres() bool { return w.name == "pgxtx" || w.name == "sqltx/pgx" }

// Rules: K17
func TestSettle_CallbackThatEndsItsTransactionFails(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		for n, e := range endings {
			id := w.put(t)
			h := w.claim(t, time.Minute)
			runs := 0
			var refusal error
			_, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
				runs++
				require.NoError(t, insert(n)(ctx, tx))
				refusal = e.end(tx, ctx)
				return nil
			})
			require.ErrorContains(t, err, "a callback must not commit it, roll it back", e.name)
			require.Equal(t, 1, runs, e.name)
			if e.commits && w.isPostgres() {
				require.ErrorContains(t, refusal, "must not commit", e.name)
			} else if e.commits {
				require.Equal(t, completed, w.state(t, id), e.name)
				continue
			}
			_, err = w.settle(t.Context(), h, action{kind: "complete"}, insert(n))
			require.NoError(t, err, "%s must leave neither the row nor the settlement", e.name)
		}
		require.Equal(t, len(endings), w.count(t, "invoice"))
	})
}

// Rules: K17
func TestSettle_NilCallbackIsNotGuarded(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		if w.cut != nil {
			w.cut.CutAt(proxy.BeforeRequest, func(s proxy.Statement) bool { return strings.Contains(s.SQL, "queuebox_guard") })
		}
		id := w.put(t)
		_, err := w.settle(t.Context(), w.claim(t, time.Minute), action{kind: "complete"}, nil)
		require.NoError(t, err)
		require.Equal(t, completed, w.state(t, id))
	})
}

// Rules: E12
func TestSettle_LostClaimWritesNothing(t *testing.T) {
	onAllEngines(t, lostClaim)
}

func lostClaim(t *testing.T, w *fixture) {
	t.Helper()
	id := w.put(t)
	h := w.claim(t, time.Minute)
	admin := queueboxv1.NewAdminServiceClient(w.client.Conn())
	held, err := admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: id})
	require.NoError(t, err)
	_, err = admin.RevokeClaim(t.Context(), &queueboxv1.RevokeClaimRequest{Queue: "q", MessageId: id, ClaimTime: held.GetMessage().GetClaimTime()})
	require.NoError(t, err)
	ran := false
	_, err = w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
		ran = true
		return insert(1)(ctx, tx)
	})
	require.ErrorIs(t, err, queuebox.ErrClaimLost)
	require.False(t, ran, "the work must not run if the mark fails")
	require.Zero(t, w.count(t, "invoice"))
	require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrClaimLost)
}

// The transaction's row lock protects the claim even after the lease expires, so the client must
// not cancel the callback's context.
//
// Rules: K2
func TestSettle_TransactionMayOutlastLease(t *testing.T) {
	onAllEngines(t, leaseEnds)
}

func leaseEnds(t *testing.T, w *fixture) {
	t.Helper()
	id := w.put(t)
	var (
		got queuebox.Settled
		err error
	)
	// On a busy machine, the lease can expire before the transaction has locked the message. The
	// worker then claims the message again with a longer lease.
	for _, lease := range []time.Duration{400 * time.Millisecond, 2 * time.Second, 10 * time.Second} {
		h, locked := w.claim(t, lease), false
		got, err = w.settle(h.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
			locked = true
			require.NoError(t, insert(1)(ctx, tx))
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-time.After(3 * lease):
			}
			return insert(2)(ctx, tx)
		})
		if locked || !errors.Is(context.Cause(h.Context()), queuebox.ErrClaimLost) {
			break
		}
	}
	require.NoError(t, err)
	require.Equal(t, queuebox.OutcomeCompleted, got.Outcome)
	require.Equal(t, 2, w.count(t, "invoice"))
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.state(t, id))
}

// Rules: E12
func TestSettle_SerializationFailureRerunsWork(t *testing.T) {
	onPostgres(t, func(t *testing.T, w *fixture) {
		w.exec(t, "CREATE TABLE stock (n integer)")
		w.exec(t, "INSERT INTO stock VALUES (10)")
		w.put(t)
		h := w.claim(t, time.Minute)
		runs := 0
		_, err := w.settle(t.Context(), h, action{kind: "complete", serializable: true}, func(ctx context.Context, tx tx) error {
			runs++
			if err := tx.exec(ctx, "SELECT n FROM stock"); err != nil {
				return err
			}
			if runs == 1 {
				w.exec(t, "UPDATE stock SET n = n - 1") // cause a serialization failure
			}
			return tx.exec(ctx, "UPDATE stock SET n = n - 1")
		})
		require.NoError(t, err)
		require.Equal(t, 2, runs)
		require.Equal(t, 1, w.count(t, "stock WHERE n = 8"))
	})
}

// MySQL reports contention as a lock wait timeout, which must be retried like a serialization
// failure.
//
// Rules: E12
func TestSettle_LockTimeoutRerunsWork(t *testing.T) {
	onMySQL(t, func(t *testing.T, w *fixture) {
		w.exec(t, "CREATE TABLE stock (n integer)")
		w.exec(t, "INSERT INTO stock VALUES (10)")
		w.put(t)
		h := w.claim(t, time.Minute)
		release := w.hold(t, "UPDATE stock SET n = n - 1")
		runs := 0
		_, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
			runs++
			if runs == 2 {
				release()
			}
			return tx.exec(ctx, "UPDATE stock SET n = n - 1")
		})
		require.NoError(t, err)
		require.Equal(t, 2, runs)
		require.Equal(t, 1, w.count(t, "stock WHERE n = 8"))
	})
}

// The connection breaks during COMMIT. Whether or not that COMMIT succeeded, the application's rows
// and the settlement must be written exactly once.
//
// Rules: D8
func TestSettle_UnconfirmedCommit(t *testing.T) {
	for _, when := range []struct {
		name  string
		point proxy.Moment
	}{{"committed", proxy.BeforeResponse}, {"not committed", proxy.BeforeRequest}} {
		t.Run(when.name, func(t *testing.T) {
			check := func(t *testing.T, w *fixture) {
				t.Helper()
				id := w.put(t)
				h := w.claim(t, time.Minute)
				var runs atomic.Int32
				got, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
					if runs.Add(1) == 1 {
						w.cut.CutAt(when.point, func(s proxy.Statement) bool { return s.SQL == "commit" || s.SQL == "COMMIT" })
					}
					return insert(1)(ctx, tx)
				})
				require.NoError(t, err)
				// The callback runs a second time only if the COMMIT never reached the database.
				require.Equal(t, map[proxy.Moment]int32{proxy.BeforeResponse: 1, proxy.BeforeRequest: 2}[when.point], runs.Load())
				require.Equal(t, when.point == proxy.BeforeResponse, got.AlreadySettled)
				require.Equal(t, 1, w.count(t, "invoice"))
				require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.state(t, id))
			}
			onPostgres(t, check)
			onMySQL(t, check)
		})
	}
}
