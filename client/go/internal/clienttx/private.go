package clienttx

import (
	"context"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/private"
)

// clientAPI and handleAPI list the methods of client/go/private.go that this package uses.
type (
	clientAPI interface {
		LockSQL(ctx context.Context, config *queuebox.WorkerConfig) (private.LockSQL, error)
	}
	handleAPI interface {
		Detach() (DetachedClaim, error)
		ClaimContext() context.Context
		Confirm(ctx context.Context) error
	}
)

// DetachedClaim is a claim that the application is settling in a database transaction.
type DetachedClaim = private.DetachedClaim[queuebox.Client, queuebox.FollowUp]

// Detach stops renewing h, so that a database transaction can settle it.
func Detach(h *queuebox.Handle) (DetachedClaim, error) { return private.Of[handleAPI](h).Detach() }
