package broker

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// action identifies an operation for access control. No principal may perform the zero action.
type action uint8

const (
	actEnqueue action = iota + 1
	actFollowUp
	actCancel
	actWaitMessage
	actDeclareQueue
	actClaim
	actRenew
	actSettle
	actWork
	actHeartbeat
	actWhoAmI
	actGetServerInfo
	actGetTransactionSQL
	actGetQueue
	actListQueues
	actGetQueueStats
	actListGroups
	actGetMessage
	actListMessages
	actExplainMessage
	actExplainQueue
	actListWorkers
	actListSchedules
	actGetSchedule
	actPreviewSchedule
	actPutSchedule
	actDeleteSchedule
	actPauseSchedule
	actResumeSchedule
	actRunSchedule
	actListRefused
	actReadPayloads
	actCreateQueue
	actUpdateQueue
	actPauseQueue
	actResumeQueue
	actDeleteQueue
	actRevokeClaim
	actRedrive
	actPurge
	actReschedule
	actReplay
	actResolveRefused
	actDiscardRefused

	actSignIn
	actResumeSession
	actSignOut
)

// rules lists each action's name, its resource class (A15) and the roles that permit it (A5). Any
// one of the roles is sufficient. The name appears in errors and audit records. The table is never
// modified.
var rules = [...]struct {
	name  string
	class gate.Class
	roles []auth.Role
}{
	actEnqueue:           {"Enqueue", gate.General, []auth.Role{auth.Producer}},
	actFollowUp:          {"EnqueueFollowUp", gate.General, []auth.Role{auth.Producer}},
	actCancel:            {"Cancel", gate.General, []auth.Role{auth.Producer}},
	actWaitMessage:       {"WaitMessage", gate.General, []auth.Role{auth.Producer}},
	actDeclareQueue:      {"DeclareQueue", gate.General, []auth.Role{auth.Producer, auth.Worker}},
	actClaim:             {"Claim", gate.General, []auth.Role{auth.Worker}},
	actRenew:             {"Renew", gate.Lease, []auth.Role{auth.Worker}},
	actSettle:            {"Settle", gate.Lease, []auth.Role{auth.Worker}},
	actWork:              {"Work", gate.Lease, []auth.Role{auth.Worker}},
	actHeartbeat:         {"Heartbeat", gate.Lease, []auth.Role{auth.Worker}},
	actWhoAmI:            {"WhoAmI", gate.General, nil}, // needs no role
	actGetServerInfo:     {"GetServerInfo", gate.General, []auth.Role{auth.Producer, auth.Worker, auth.Observer}},
	actGetTransactionSQL: {"GetTransactionSql", gate.General, []auth.Role{auth.Producer, auth.Worker}},
	actGetQueue:          {"GetQueue", gate.General, []auth.Role{auth.Observer}},
	actListQueues:        {"ListQueues", gate.Scan, []auth.Role{auth.Observer}},
	actGetQueueStats:     {"GetQueueStats", gate.Scan, []auth.Role{auth.Observer}},
	actListGroups:        {"ListGroups", gate.Scan, []auth.Role{auth.Observer}},
	actGetMessage:        {"GetMessage", gate.General, []auth.Role{auth.Observer}},
	actListMessages:      {"ListMessages", gate.Scan, []auth.Role{auth.Observer}},
	actExplainMessage:    {"ExplainMessage", gate.Scan, []auth.Role{auth.Observer}},
	actExplainQueue:      {"ExplainQueue", gate.Scan, []auth.Role{auth.Observer}},
	actListWorkers:       {"ListWorkers", gate.Scan, []auth.Role{auth.Observer}},
	actListSchedules:     {"ListSchedules", gate.Scan, []auth.Role{auth.Producer, auth.Observer}},
	actGetSchedule:       {"GetSchedule", gate.General, []auth.Role{auth.Producer, auth.Observer}},
	actPreviewSchedule:   {"PreviewSchedule", gate.General, []auth.Role{auth.Producer, auth.Observer}},
	actPutSchedule:       {"PutSchedule", gate.General, []auth.Role{auth.Producer}},
	actDeleteSchedule:    {"DeleteSchedule", gate.General, []auth.Role{auth.Producer}},
	actPauseSchedule:     {"PauseSchedule", gate.General, []auth.Role{auth.Producer, auth.Operator}},
	actResumeSchedule:    {"ResumeSchedule", gate.General, []auth.Role{auth.Producer, auth.Operator}},
	actRunSchedule:       {"RunSchedule", gate.General, []auth.Role{auth.Producer}},
	actListRefused:       {"ListRefusedMessages", gate.Scan, []auth.Role{auth.Observer}},
	actReadPayloads:      {"ReadPayloads", gate.Scan, []auth.Role{auth.Admin}},
	actCreateQueue:       {"CreateQueue", gate.General, []auth.Role{auth.Admin}},
	actUpdateQueue:       {"UpdateQueue", gate.General, []auth.Role{auth.Admin}},
	actPauseQueue:        {"PauseQueue", gate.General, []auth.Role{auth.Operator}},
	actResumeQueue:       {"ResumeQueue", gate.General, []auth.Role{auth.Operator}},
	actDeleteQueue:       {"DeleteQueue", gate.General, []auth.Role{auth.Admin}},
	actRevokeClaim:       {"RevokeClaim", gate.General, []auth.Role{auth.Operator}},
	actRedrive:           {"RedriveMessages", gate.Scan, []auth.Role{auth.Operator}},
	actPurge:             {"PurgeMessages", gate.Scan, []auth.Role{auth.Admin}},
	actReplay:            {"ReplayMessages", gate.Scan, []auth.Role{auth.Admin}},
	actReschedule:        {"RescheduleMessages", gate.Scan, []auth.Role{auth.Operator}},
	actResolveRefused:    {"ResolveRefusedMessages", gate.Scan, []auth.Role{auth.Operator}},
	actDiscardRefused:    {"DiscardRefusedMessages", gate.Scan, []auth.Role{auth.Admin}},

	// Sessions concern no queue, so they need no role.
	actSignIn:        {"SignIn", gate.General, nil},
	actResumeSession: {"Console", gate.General, nil},
	actSignOut:       {"SignOut", gate.General, nil},
}

// begin checks the caller's credential and call rate at the start of an operation. It also stores
// the action in c, where [env.authorize] reads it to check access to each queue. The operation
// must use the returned context, which charges shared resources to the caller.
func (e *env) begin(ctx context.Context, c *Caller, a action) (context.Context, error) {
	c.action = a
	err := e.checkCredential(ctx, c)
	if err == nil && c.Principal != nil {
		err = e.limits.allow(c.Principal, budgetOf(a))
	}
	if err != nil {
		return ctx, e.reject(ctx, c, "", err)
	}
	u := gate.User{Principal: c.Principal, Action: rules[a].name, Class: rules[a].class}
	if u.Class == gate.Scan {
		u.Abandoned = ctx.Done()
	}
	return gate.With(ctx, u), nil
}

// beginUnscoped is like begin, for a request that names no queue. It also requires that at least
// one of the principal's grants permits the action, whichever queues that grant covers.
func (e *env) beginUnscoped(ctx context.Context, c *Caller, a action) (context.Context, error) {
	ctx, err := e.begin(ctx, c, a)
	if err != nil || c.Principal == nil {
		return ctx, err
	}
	for _, g := range c.Principal.Grants {
		if slices.ContainsFunc(rules[a].roles, g.Role.Includes) {
			return ctx, nil
		}
	}
	return ctx, e.deny(ctx, c, "")
}

// beginBatch is like begin, for a batch of n items. An empty batch has no queue to authorize, so it
// is checked with beginUnscoped.
func (e *env) beginBatch(ctx context.Context, c *Caller, a action, n int) (context.Context, error) {
	if n == 0 {
		return e.beginUnscoped(ctx, c, a)
	}
	return e.begin(ctx, c, a)
}

// as returns a copy of c with its action field set to a.
func (c Caller) as(a action) Caller {
	c.action = a
	return c
}

// permits reports whether c may perform its action on the named queue. It does not look up the
// queue, so the result does not reveal whether the queue exists (A6).
func (e *env) permits(c *Caller, queue string) bool {
	if c.Principal == nil {
		return !e.cfg.RequirePrincipal
	}
	return slices.ContainsFunc(rules[c.action].roles, func(r auth.Role) bool { return c.Principal.Allows(r, queue) })
}

// authorize returns nil if c may perform its action on the named queue. Otherwise it records the
// denial in the audit log and returns a permission error.
func (e *env) authorize(ctx context.Context, c *Caller, queue string) error {
	if e.permits(c, queue) {
		return nil
	}
	return e.deny(ctx, c, queue)
}

// authorizeTargets authorizes the destination queue of every message. On failure it also returns
// the index of the first message that was denied.
func (e *env) authorizeTargets(ctx context.Context, c Caller, ms []NewMessage) (int, error) {
	for i := range ms {
		if err := e.authorize(ctx, &c, ms[i].Queue); err != nil {
			return i, err
		}
	}
	return 0, nil
}

// deny returns a permission error that names the role c lacks, and records the error in the audit
// log. The queue argument is "" if the request named no queue.
func (e *env) deny(ctx context.Context, c *Caller, queue string) error {
	if c.action == 0 {
		return AsError(errors.New("bug: the operation checked access to a queue before env.begin recorded its action"))
	}
	rule, scope := &rules[c.action], "at least one queue"
	if queue != "" {
		scope = fmt.Sprintf("queue %q", queue)
	}
	roles := rule.roles[0]
	for _, r := range rule.roles[1:] {
		roles += " or " + r
	}
	return e.reject(ctx, c, queue, errorf(ReasonPermissionDenied,
		"%s requires the %s role on %s; ask the server's operator to grant it to principal %q", rule.name, roles, scope, c.Principal.Name))
}

// errExpired is the cancellation cause of a waiting call or stream whose credential has expired.
var errExpired = errors.New("credential expired")

// checkCredential returns an error if c's credential has expired, was revoked, or is required but
// missing.
func (e *env) checkCredential(ctx context.Context, c *Caller) *Error {
	switch p := c.Principal; {
	case p == nil:
		if e.cfg.RequirePrincipal {
			return errorf(ReasonUnauthenticated, "the request has no principal; send a credential, or set Caller.Principal in an in-process call").with("cause", "MISSING")
		}
	case p.Revoked != nil && p.Revoked.Err() != nil:
		return errorf(ReasonUnauthenticated, "the credential of principal %q was revoked or its grants changed; retry with a valid credential", p.Name).with("cause", "REVOKED")
	case p.Expires.IsZero():
	case !e.now().Before(p.Expires), errors.Is(context.Cause(ctx), errExpired): // once errExpired has cancelled ctx, the credential stays expired even if the clock is set back
		return errorf(ReasonUnauthenticated, "the credential of principal %q expired at %s; retry with a new credential", p.Name, formatTime(p.Expires)).with("cause", "EXPIRED")
	}
	return nil
}

// interrupted returns an error if ctx has ended or c's credential is no longer valid. Checking ctx
// alone is not enough, because revoking a credential cancels ctx asynchronously.
func (e *env) interrupted(ctx context.Context, c *Caller) error {
	if err := e.checkCredential(ctx, c); err != nil {
		return err
	}
	return ctx.Err()
}

// hold counts a waiting call or a stream toward the principal's limit on how many may be open at
// once (A10). The returned context is cancelled when the credential expires or is revoked (A8).
//
// The operation must defer release with a pointer to its error. If the operation failed and the
// credential is no longer valid, release replaces the error with ReasonUnauthenticated.
func (e *env) hold(ctx context.Context, caller *Caller, kind slot) (_ context.Context, release func(*error), _ error) {
	p := caller.Principal
	if p == nil {
		return ctx, func(*error) {}, nil
	}
	if err := e.limits.acquire(p, kind); err != nil {
		return ctx, nil, e.reject(ctx, caller, "", err)
	}
	held, cancel := context.WithCancelCause(ctx)
	stopWatch := context.AfterFunc(cmp.Or(p.Revoked, context.Background()), func() { cancel(nil) })
	// Use a timer to cancel the context when the credential expires. If the expiry were a context
	// deadline, Claim would return an empty result shortly before the deadline instead of reporting
	// the expired credential.
	stopTimer := func() bool { return false }
	if !p.Expires.IsZero() {
		stopTimer = time.AfterFunc(p.Expires.Sub(e.now()), func() { cancel(errExpired) }).Stop
	}
	a := caller.action
	return held, func(err *error) {
		stopWatch()
		stopTimer()
		cancel(nil)
		e.limits.release(p, kind)
		c := Caller{Principal: p, action: a}
		if invalid := e.checkCredential(held, &c); invalid != nil && *err != nil {
			*err = e.reject(ctx, &c, "", invalid)
		}
	}, nil
}

// scopeClaimID returns the claim id to store: a hash of the request's claim id and the principal's
// name. A claim request that repeats an earlier id receives the messages already claimed with that
// id. Including the name stops one principal from obtaining another's messages this way (A7). All
// replicas and versions must derive the same value.
func scopeClaimID(p *auth.Principal, id storage.ClaimID) storage.ClaimID {
	if p == nil || id == (storage.ClaimID{}) {
		return id
	}
	sum := sha256.Sum256(append(id[:], p.Name...))
	return storage.ClaimID(sum[:len(id)])
}

// readAction returns the action to authorize for a request that reads messages. The result is
// actReadPayloads if the request asks for payloads, and otherwise the given action.
func readAction(a action, withPayload bool) action {
	if withPayload {
		return actReadPayloads
	}
	return a
}

// redact clears the payload, result and checkpoint of m unless c may read them and wants them. An
// operation that returns m must also call [env.auditRead].
func (e *env) redact(c Caller, queue string, m *storage.Message) {
	unwanted := c.OmitResults && c.action != actReadPayloads
	if c.action = actReadPayloads; unwanted || !e.permits(&c, queue) {
		m.Payload, m.Result, m.Checkpoint = nil, nil, nil
	}
}
