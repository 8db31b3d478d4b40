// Package access decides what a caller may do: it checks credentials, roles and rate limits, and
// writes the audit log. Every operation starts with [Control.Begin].
package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// Action identifies an operation for access control. No principal may perform the zero action.
type Action uint8

// The actions. The table rules describes each one.
const (
	ActEnqueue Action = iota + 1
	ActFollowUp
	ActCancel
	ActWaitMessage
	ActGetBatch
	ActCancelBatch
	ActAcceptBatchFailures
	ActDeclareQueue
	ActClaim
	ActRenew
	ActSettle
	ActHeartbeat
	actWhoAmI
	ActGetServerInfo
	ActGetTransactionSQL
	ActGetQueue
	ActListQueues
	ActGetQueueStats
	ActListGroups
	ActGetMessage
	ActListMessages
	ActCountMessages
	ActListErrorGroups
	ActExplainMessage
	ActExplainQueue
	ActListWorkers
	ActListSchedules
	ActGetSchedule
	ActPreviewSchedule
	ActPutSchedule
	ActDeleteSchedule
	ActPauseSchedule
	ActResumeSchedule
	ActRunSchedule
	ActListRefused
	actReadPayloads
	ActCreateQueue
	ActUpdateQueue
	ActPauseQueue
	ActResumeQueue
	ActDeleteQueue
	ActRevokeClaim
	ActRedrive
	ActPurge
	ActReschedule
	ActReplay
	ActReplayRejected
	ActCancelMessages
	ActExportMessages
	ActImportMessages
	ActRetryRefused
	ActDiscardRefused

	ActSignIn
	ActResumeSession
	ActSignOut
)

// rules lists each action's name, its resource class and the roles that permit it (A5). Any
// one of the roles is sufficient. The name appears in errors and audit records. The table is never
// modified.
var rules = [...]struct {
	name  string
	class gate.Class
	roles []auth.Role
}{
	ActEnqueue:             {"Enqueue", gate.General, []auth.Role{auth.Producer}},
	ActFollowUp:            {"EnqueueFollowUp", gate.General, []auth.Role{auth.Producer}},
	ActCancel:              {"Cancel", gate.General, []auth.Role{auth.Producer}},
	ActWaitMessage:         {"WaitMessage", gate.General, []auth.Role{auth.Producer}},
	ActGetBatch:            {"GetBatch", gate.General, []auth.Role{auth.Producer, auth.Observer}},
	ActCancelBatch:         {"CancelBatch", gate.Scan, []auth.Role{auth.Producer}},
	ActAcceptBatchFailures: {"AcceptBatchFailures", gate.General, []auth.Role{auth.Producer}},
	ActDeclareQueue:        {"DeclareQueue", gate.General, []auth.Role{auth.Producer, auth.Worker}},
	ActClaim:               {"Claim", gate.General, []auth.Role{auth.Worker}},
	ActRenew:               {"Renew", gate.Lease, []auth.Role{auth.Worker}},
	ActSettle:              {"Settle", gate.Lease, []auth.Role{auth.Worker}},
	ActHeartbeat:           {"Heartbeat", gate.Lease, []auth.Role{auth.Worker}},
	actWhoAmI:              {"WhoAmI", gate.General, nil}, // needs no role
	ActGetServerInfo:       {"GetServerInfo", gate.General, []auth.Role{auth.Producer, auth.Worker, auth.Observer}},
	ActGetTransactionSQL:   {"GetTransactionSql", gate.General, []auth.Role{auth.Producer, auth.Worker}},
	ActGetQueue:            {"GetQueue", gate.General, []auth.Role{auth.Observer}},
	ActListQueues:          {"ListQueues", gate.Scan, []auth.Role{auth.Observer}},
	ActGetQueueStats:       {"GetQueueStats", gate.Scan, []auth.Role{auth.Observer}},
	ActListGroups:          {"ListGroups", gate.Scan, []auth.Role{auth.Observer}},
	ActGetMessage:          {"GetMessage", gate.General, []auth.Role{auth.Observer}},
	ActListMessages:        {"ListMessages", gate.Scan, []auth.Role{auth.Observer}},
	ActCountMessages:       {"CountMessages", gate.Scan, []auth.Role{auth.Observer}},
	ActListErrorGroups:     {"ListErrorGroups", gate.Scan, []auth.Role{auth.Observer}},
	ActExplainMessage:      {"ExplainMessage", gate.Scan, []auth.Role{auth.Observer}},
	ActExplainQueue:        {"ExplainQueue", gate.Scan, []auth.Role{auth.Observer}},
	ActListWorkers:         {"ListWorkers", gate.Scan, []auth.Role{auth.Observer}},
	ActListSchedules:       {"ListSchedules", gate.Scan, []auth.Role{auth.Producer, auth.Observer}},
	ActGetSchedule:         {"GetSchedule", gate.General, []auth.Role{auth.Producer, auth.Observer}},
	ActPreviewSchedule:     {"PreviewSchedule", gate.General, []auth.Role{auth.Producer, auth.Observer}},
	ActPutSchedule:         {"PutSchedule", gate.General, []auth.Role{auth.Producer}},
	ActDeleteSchedule:      {"DeleteSchedule", gate.General, []auth.Role{auth.Producer}},
	ActPauseSchedule:       {"PauseSchedule", gate.General, []auth.Role{auth.Producer, auth.Operator}},
	ActResumeSchedule:      {"ResumeSchedule", gate.General, []auth.Role{auth.Producer, auth.Operator}},
	ActRunSchedule:         {"RunSchedule", gate.General, []auth.Role{auth.Producer}},
	ActListRefused:         {"ListRefusedMessages", gate.Scan, []auth.Role{auth.Observer}},
	actReadPayloads:        {"ReadPayloads", gate.Scan, []auth.Role{auth.Admin}},
	ActCreateQueue:         {"CreateQueue", gate.General, []auth.Role{auth.Admin}},
	ActUpdateQueue:         {"UpdateQueue", gate.General, []auth.Role{auth.Admin}},
	ActPauseQueue:          {"PauseQueue", gate.General, []auth.Role{auth.Operator}},
	ActResumeQueue:         {"ResumeQueue", gate.General, []auth.Role{auth.Operator}},
	ActDeleteQueue:         {"DeleteQueue", gate.General, []auth.Role{auth.Admin}},
	ActRevokeClaim:         {"RevokeClaim", gate.General, []auth.Role{auth.Operator}},
	ActRedrive:             {"RedriveMessages", gate.Scan, []auth.Role{auth.Operator}},
	ActPurge:               {"PurgeMessages", gate.Scan, []auth.Role{auth.Admin}},
	ActReplay:              {"ReplayMessages", gate.Scan, []auth.Role{auth.Admin}},
	ActReplayRejected:      {"ReplayRejectedEvents", gate.Scan, []auth.Role{auth.Operator}},
	ActCancelMessages:      {"CancelMessages", gate.Scan, []auth.Role{auth.Admin}},
	ActExportMessages:      {"ExportMessages", gate.Scan, []auth.Role{auth.Admin}},
	ActImportMessages:      {"ImportMessages", gate.Scan, []auth.Role{auth.Admin}},
	ActReschedule:          {"RescheduleMessages", gate.Scan, []auth.Role{auth.Operator}},
	ActRetryRefused:        {"RetryRefusedMessages", gate.Scan, []auth.Role{auth.Operator}},
	ActDiscardRefused:      {"DiscardRefusedMessages", gate.Scan, []auth.Role{auth.Admin}},

	// Sessions concern no queue, so they need no role.
	ActSignIn:        {"SignIn", gate.General, nil},
	ActResumeSession: {"Console", gate.General, nil},
	ActSignOut:       {"SignOut", gate.General, nil},
}

// Config holds the options of a Control. Package options describes them.
type Config struct {
	RequirePrincipal bool
	PrincipalLimits  auth.Limits
	AuditLogger      *slog.Logger
	Origin           func(ctx context.Context) (peer, requestID string)
	// Now is the local clock.
	Now func() time.Time
}

// Control decides what each caller may do and how often, and keeps the audit log.
type Control struct {
	cfg      Config
	now      func() time.Time
	gate     *gate.Gate
	limits   *principalLimits
	auditLog *auditLog
}

// New returns a Control, and makes g report to it the storage calls that exceed a
// principal's share. The caller must call [Control.Run].
func New(cfg Config, g *gate.Gate, m *telemetry.Metrics) *Control {
	ac := &Control{
		cfg:      cfg,
		now:      cfg.Now,
		gate:     g,
		limits:   &principalLimits{defaults: cfg.PrincipalLimits, now: cfg.Now, byName: map[string]*usage{}},
		auditLog: newAuditLog(&cfg, m),
	}
	g.Refuse = ac.refuseConnection
	return ac
}

// Run logs the number of suppressed audit records periodically, and once more when ctx ends.
func (ac *Control) Run(ctx context.Context) { ac.auditLog.run(ctx) }

// RequiresPrincipal reports whether callers must be authenticated.
func (ac *Control) RequiresPrincipal() bool { return ac.cfg.RequirePrincipal }

// Begin checks the caller's credential and call rate at the start of an operation. It also stores
// the action in c, where [Control.Authorize] reads it to check access to each queue. The operation
// must use the returned context, which charges shared resources to the caller.
func (ac *Control) Begin(ctx context.Context, c *Caller, a Action) (context.Context, error) {
	c.action = a
	err := ac.CheckCredential(ctx, c)
	if err == nil && c.Principal != nil {
		err = ac.limits.allow(c.Principal, budgetOf(a))
	}
	if err != nil {
		return ctx, ac.Reject(ctx, c, "", err)
	}
	u := gate.User{Principal: c.Principal, Action: rules[a].name, Class: rules[a].class}
	u.HoldsClaims = u.Class == gate.Lease
	if u.Class == gate.Scan {
		u.Abandoned = ctx.Done()
	}
	return gate.With(ctx, u), nil
}

// BeginUnscoped is like Begin, for a request that names no queue. It also requires that at least
// one of the principal's grants permits the action, whichever queues that grant covers.
func (ac *Control) BeginUnscoped(ctx context.Context, c *Caller, a Action) (context.Context, error) {
	ctx, err := ac.Begin(ctx, c, a)
	if err != nil || c.Principal == nil {
		return ctx, err
	}
	for _, g := range c.Principal.Grants {
		if slices.ContainsFunc(rules[a].roles, g.Role.Includes) {
			return ctx, nil
		}
	}
	return ctx, ac.deny(ctx, c, "")
}

// BeginBatch is like Begin, for a batch of n items. An empty batch has no queue to authorize, so it
// is checked with BeginUnscoped.
func (ac *Control) BeginBatch(ctx context.Context, c *Caller, a Action, n int) (context.Context, error) {
	if n == 0 {
		return ac.BeginUnscoped(ctx, c, a)
	}
	return ac.Begin(ctx, c, a)
}

// Permits reports whether c may perform its action on the named queue. It does not look up the
// queue, so the result does not reveal whether the queue exists (A6).
func (ac *Control) Permits(c *Caller, queue string) bool {
	if c.Principal == nil {
		return !ac.cfg.RequirePrincipal
	}
	return slices.ContainsFunc(rules[c.action].roles, func(r auth.Role) bool { return c.Principal.Allows(r, queue) })
}

// Authorize returns nil if c may perform its action on the named queue. Otherwise it records the
// denial in the audit log and returns a permission error.
func (ac *Control) Authorize(ctx context.Context, c *Caller, queue string) error {
	if ac.Permits(c, queue) {
		return nil
	}
	return ac.deny(ctx, c, queue)
}

// AuthorizeTargets authorizes the destination queue of every message, and the home queue of each
// batch that one names. On failure it also returns the index and the field that were denied.
func (ac *Control) AuthorizeTargets(ctx context.Context, c Caller, ms []storage.NewMessage) (index int, field string, _ error) {
	for i := range ms {
		if err := ac.Authorize(ctx, &c, ms[i].Queue); err != nil {
			return i, "queue", err
		}
		if ms[i].Batch.Queue == "" {
			continue
		}
		if err := ac.Authorize(ctx, &c, ms[i].Batch.Queue); err != nil {
			return i, "batch_queue", err
		}
	}
	return 0, "", nil
}

// deny returns a permission error that names the role c lacks, and records the error in the audit
// log. The queue argument is "" if the request named no queue.
func (ac *Control) deny(ctx context.Context, c *Caller, queue string) error {
	if c.action == 0 {
		return api.AsError(errors.New("bug: the operation checked access to a queue before Control.Begin recorded its action"))
	}
	rule, scope := &rules[c.action], "at least one queue"
	if queue != "" {
		scope = fmt.Sprintf("queue %q", queue)
	}
	roles := rule.roles[0]
	for _, r := range rule.roles[1:] {
		roles += " or " + r
	}
	return ac.Reject(ctx, c, queue, api.Errorf(api.ReasonPermissionDenied,
		"%s requires the %s role on %s; ask the server's operator to grant it to principal %q", rule.name, roles, scope, c.Principal.Name))
}

// errExpired is the cancellation cause of a waiting call or stream whose credential has expired.
var errExpired = errors.New("credential expired")

// CheckCredential returns an error if c's credential has expired, was revoked, or is required but
// missing.
func (ac *Control) CheckCredential(ctx context.Context, c *Caller) *api.Error {
	switch p := c.Principal; {
	case p == nil:
		if ac.cfg.RequirePrincipal {
			return api.Errorf(api.ReasonUnauthenticated, "the request has no principal; send a credential").With("cause", "MISSING")
		}
	case p.Revoked != nil && p.Revoked.Err() != nil:
		return api.Errorf(api.ReasonUnauthenticated, "the credential of principal %q was revoked or its grants changed; retry with a valid credential", p.Name).With("cause", "REVOKED")
	case p.Expires.IsZero():
	case !ac.now().Before(p.Expires), errors.Is(context.Cause(ctx), errExpired): // once errExpired has cancelled ctx, the credential stays expired even if the clock is set back
		return api.Errorf(api.ReasonUnauthenticated, "the credential of principal %q expired at %s; retry with a new credential", p.Name, api.FormatTime(p.Expires)).With("cause", "EXPIRED")
	}
	return nil
}

// Interrupted returns an error if ctx has ended or c's credential is no longer valid. Checking ctx
// alone is not enough, because revoking a credential cancels ctx asynchronously.
func (ac *Control) Interrupted(ctx context.Context, c *Caller) error {
	if err := ac.CheckCredential(ctx, c); err != nil {
		return err
	}
	return ctx.Err()
}

// Hold counts a waiting call or a stream toward the principal's limit on how many may be open at
// once. The returned context is cancelled when the credential expires or is revoked (A8).
//
// The operation must defer release with a pointer to its error. If the operation failed and the
// credential is no longer valid, release replaces the error with ReasonUnauthenticated.
func (ac *Control) Hold(ctx context.Context, caller *Caller, kind Slot) (_ context.Context, release func(*error), _ error) {
	p := caller.Principal
	if p == nil {
		return ctx, func(*error) {}, nil
	}
	if err := ac.limits.acquire(p, kind); err != nil {
		return ctx, nil, ac.Reject(ctx, caller, "", err)
	}
	held, cancel := context.WithCancelCause(ctx)
	stopWatch := context.AfterFunc(cmp.Or(p.Revoked, context.Background()), func() { cancel(nil) })
	// Use a timer to cancel the context when the credential expires. If the expiry were a context
	// deadline, Claim would return an empty result shortly before the deadline instead of reporting
	// the expired credential.
	stopTimer := func() bool { return false }
	if !p.Expires.IsZero() {
		stopTimer = time.AfterFunc(p.Expires.Sub(ac.now()), func() { cancel(errExpired) }).Stop
	}
	a := caller.action
	return held, func(err *error) {
		stopWatch()
		stopTimer()
		cancel(nil)
		ac.limits.release(p, kind)
		c := Caller{Principal: p, action: a}
		if invalid := ac.CheckCredential(held, &c); invalid != nil && *err != nil {
			*err = ac.Reject(ctx, &c, "", invalid)
		}
	}, nil
}

// ScopeClaimID returns the claim id to store: a hash of the request's claim id and the principal's
// name. A claim request that repeats an earlier id receives the messages already claimed with that
// id. Including the name stops one principal from obtaining another's messages this way (A7). All
// replicas and versions must derive the same value.
func ScopeClaimID(p *auth.Principal, id storage.ClaimID) storage.ClaimID {
	if p == nil || id == (storage.ClaimID{}) {
		return id
	}
	sum := sha256.Sum256(append(id[:], p.Name...))
	return storage.ClaimID(sum[:len(id)])
}

// ReadAction returns the action to authorize for a request that reads messages. The result is
// actReadPayloads if the request asks for payloads, and otherwise the given action.
func ReadAction(a Action, withPayload bool) Action {
	if withPayload {
		return actReadPayloads
	}
	return a
}

// MayRead reports whether c may read the payloads, results and checkpoints of a queue.
func (ac *Control) MayRead(c Caller, queue string) bool {
	c.action = actReadPayloads
	return ac.Permits(&c, queue)
}

// AuthorizeRead is to [Control.MayRead] what [Control.Authorize] is to [Control.Permits].
func (ac *Control) AuthorizeRead(ctx context.Context, c Caller, queue string) error {
	c.action = actReadPayloads
	return ac.Authorize(ctx, &c, queue)
}

// Redact clears the payload, result and checkpoint of m unless c may read them. An operation that
// returns m must also call [Control.AuditRead].
func (ac *Control) Redact(c Caller, queue string, m *storage.Message) {
	if !ac.MayRead(c, queue) {
		api.OmitContent(m)
	}
}

// ObservesAll relies on the fact that only a pattern that matches every name matches the empty one.
func (ac *Control) ObservesAll(c *Caller) bool { return ac.Permits(c, "") }

// Observable returns a function that reports whether the caller has the observer role on a queue.
// Observable returns an error if the caller has that role on no queue.
func (ac *Control) Observable(ctx context.Context, c Caller) (func(queue string) bool, error) {
	if _, err := ac.BeginUnscoped(ctx, &c, ActListQueues); err != nil {
		return nil, err
	}
	return func(queue string) bool { return ac.Permits(&c, queue) }, nil
}

// PermittedCounts returns the entries of counts, keyed by queue, on which c may perform its action.
func (ac *Control) PermittedCounts(c *Caller, counts map[string]int64) map[string]int64 {
	counts = maps.Clone(counts)
	maps.DeleteFunc(counts, func(queue string, _ int64) bool { return !ac.Permits(c, queue) })
	return counts
}
