package access

import (
	"cmp"
	"reflect"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
)

// Caller identifies the origin of a request. The zero value is an anonymous caller.
type Caller struct {
	// Principal is the caller's identity and permissions. A caller without a principal may do
	// everything, unless Config.RequirePrincipal is set.
	Principal *auth.Principal
	// FairnessKey identifies a group of requests, such as those of one connection. The broker
	// divides a principal's share of write batches and stream memory among its groups, so that one
	// group cannot starve the others. The value must be usable as a map key.
	FairnessKey any
	// Peer, if set, holds the caller's network address and user agent, which
	// [diagnosis.Diagnoser.ListWorkers] reports.
	Peer *Peer
	// ReconnectAt, if set, is the time at which the broker asks the worker to replace its streams
	// with new ones.
	ReconnectAt time.Time
	// ExistingQueuesOnly stops the caller from creating a missing queue by enqueueing to it, even if
	// Config.CreateQueues is set. It also applies to the follow-up messages that a worker enqueues
	// when it reports a message's outcome.
	ExistingQueuesOnly bool
	// OmitResults makes [admin.Admin.FindMessage] return a result only together with the payload. A
	// caller that would not use the result sets it, because the audit log records each one returned.
	OmitResults bool
	// UnlimitedFollowUps exempts the caller's follow-up messages from max_messages and from the
	// principal's limits. The relay's routers set it.
	UnlimitedFollowUps bool
	// KeepsRejected lets the caller enqueue idempotency keys that start with [api.RejectedKey]. The relay
	// sets it.
	KeepsRejected bool
	// UncountedClaims exempts Claim from Config.MaxWaiters. The caller must limit its calls itself.
	UncountedClaims bool

	action Action // the operation in progress; set by Control.Begin
	// OnlyQueueID, if set, makes an enqueue fail instead of reaching a later queue with the same name (SC8).
	OnlyQueueID int64
	// OnBehalfOf, if set, is the principal whose quota a schedule's message uses.
	OnBehalfOf *auth.Principal
}

// Validate rejects a FairnessKey that is not comparable. The broker would otherwise panic on using
// it as a map key, while holding a mutex that all callers need.
func (c Caller) Validate() error {
	if c.FairnessKey != nil && !reflect.ValueOf(c.FairnessKey).Comparable() {
		return api.Errorf(api.ReasonInvalidArgument, "Caller.FairnessKey of type %T is not comparable; use a string or a pointer", c.FairnessKey)
	}
	return nil
}

// Peer describes a client's connection for [diagnosis.Diagnoser.ListWorkers]. Each field must be valid UTF-8
// of at most 255 bytes.
type Peer struct{ Address, UserAgent string }

// As returns a copy of c with its action field set to a.
func (c Caller) As(a Action) Caller {
	c.action = a
	return c
}

// Payer returns the principal whose quota c's messages use.
func (c *Caller) Payer() *auth.Principal { return cmp.Or(c.OnBehalfOf, c.Principal) }
