package clienttx

import (
	"context"
	"errors"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/faketx"
)

// IsFake reports whether h comes from package queueboxtest, so that no database knows its message.
//
//nolint:contextcheck,nolintlint // only reads a value
func IsFake(h *queuebox.Handle) bool { return faketx.From(h.Context()) != nil }

// SettleFake settles a fake handle. It calls commit to run the application's part of the
// transaction, and then reports m to the test.
func SettleFake(ctx context.Context, h *queuebox.Handle, m Mark, commit func(context.Context) error) (queuebox.Settled, error) {
	ctx = SettleContext(ctx)
	claim, err := Detach(h)
	if err != nil {
		return queuebox.Settled{}, err
	}
	defer claim.Resume()
	recorder := faketx.From(h.Context()).(faketx.Savepointer) //nolint:contextcheck // only reads a value
	forget := recorder.Savepoint()
	if err := commit(faketx.With(ctx, recorder)); err != nil {
		forget()
		return queuebox.Settled{}, err
	}
	claim.Resume()
	ctx = context.WithoutCancel(ctx) // the transaction has committed
	cause := errors.New(m.errText)
	switch m.action {
	case actionRetry:
		return h.Retry(ctx, &decision.RetryAfterError{Err: cause, Delay: m.delay})
	case actionDeadLetter:
		return h.DeadLetter(ctx, m.reasonCode, cause)
	default:
		return h.Complete(ctx)
	}
}

// commitWork runs the application's callback in a transaction that contains nothing else.
func commitWork(ctx context.Context, db DB) error {
	tx, err := db.Begin(ctx)
	if err != nil {
		return err
	}
	defer rollback(ctx, tx) // does nothing after a commit
	if tx.HasWork() {
		if err := tx.Work(ctx); err != nil {
			return err
		}
	}
	return tx.Commit(ctx)
}
