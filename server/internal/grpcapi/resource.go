package grpcapi

import (
	"context"
	"fmt"
	"path"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/connlimit"
	"github.com/queuebox/queuebox/server/internal/grpcapi/scan"
)

const (
	// maxResourceWait limits how long a call waits for its part of a Resource.
	maxResourceWait = 10 * time.Second
	// maxReads is how many of a principal's calls may read stored payloads at the same time. One more
	// is reserved for the others. Loading and encoding a payload takes several times its size in memory.
	maxReads = 3
	// maxReadBytes lowers a principal's maxReads on a server that accepts very large payloads.
	maxReadBytes = 12 << 20
	// freeItems is how many list items a gRPC request may have without reserving them. A full batch
	// of renewals or settlements therefore never waits.
	freeItems = 2 * api.MaxBatchItems
)

// ActionClose is the action under which the audit log records a closed connection.
const ActionClose = "CloseConnection"

// The limits that close connections, as the log and metrics name them.
const (
	LimitConnections = "connections"
	LimitBuffers     = "buffer_bytes"
	LimitCredential  = "credential_ended" //nolint:gosec // a label
)

// Policy is the part of [access.Control] that decides who may hold memory and records refusals.
type Policy interface {
	Precheck(ctx context.Context, p *auth.Principal, rpc string, budget access.Budget) error
	Refused(ctx context.Context, p *auth.Principal, action, limit string)
}

// Resource is memory that calls reserve, and that principals share.
type Resource struct {
	limit  string
	policy Policy
	pool   *share.Pool
}

// NewResource returns an unused Resource. limit is its name in errors, the log and metrics.
func NewResource(limit string, capacity int64, policy Policy) *Resource {
	return &Resource{limit, policy, share.NewPool(capacity)}
}

// Acquire reserves n units for p's call of the named RPC, waiting up to ten seconds for them.
func (r *Resource) Acquire(ctx context.Context, p *auth.Principal, rpc string, n int64) (release func(), _ error) {
	if err := r.policy.Precheck(ctx, p, rpc, budgetOf(rpc)); err != nil {
		return nil, err
	}

	owner := p.Owner()
	n = r.pool.Cap(owner, n)
	wait, cancel := context.WithTimeout(ctx, maxResourceWait)
	defer cancel()
	if r.pool.Acquire(wait, owner, n) == nil {
		return func() { r.pool.Release(owner, n) }, nil
	}

	// If the client gave up before the wait timed out, record a refusal only if its principal
	// already holds part of the resource, and so was waiting behind its own calls.
	if held, _ := r.pool.Held(owner); ctx.Err() == nil || held > 0 {
		r.policy.Refused(ctx, p, rpc, r.limit)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return nil, LimitError(p, r.limit, "send fewer large requests at a time")
}

// LimitError returns the error for a call that found no room in the named shared resource.
func LimitError(p *auth.Principal, limit, advice string) error {
	e := &api.Error{Reason: api.ReasonOverloaded, Message: "the server reached its limit", Metadata: map[string]string{"limit": limit}}
	if p != nil {
		e.Reason = api.ReasonPrincipalLimit
		e.Message = fmt.Sprintf("principal %q reached its share", p.Name)
	}
	e.Message += fmt.Sprintf(" of %s; nothing changed; retry later, %s, or add a replica", limit, advice)
	return e
}

// shares holds what gRPC, the HTTP API and the console have in common.
type shares struct {
	// Items counts the list items of decoded requests. Limiting the size of requests is not enough,
	// because an empty item takes two or three bytes in a request but hundreds in memory.
	Items *Resource

	reads   *Resource
	policy  Policy
	limiter *connlimit.Limiter
}

func newShares(policy Policy, limiter *connlimit.Limiter, maxPayloadBytes int64) *shares {
	each := min(max(1, maxReadBytes/max(1, maxPayloadBytes)), maxReads)
	reads := share.NewTurns(share.Turns{Total: max(each+1, maxReads), Each: each, Everyone: maxReads})
	return &shares{NewResource("request_items", scan.MaxElements, policy), &Resource{"payload_reads", policy, reads}, policy, limiter}
}

// WaitToRead waits until p's call may read payloads from the database. Only a few calls may read at
// a time, because the payloads count toward no other limit until the response is encoded.
//
// The call keeps its turn until ctx ends, which must be before the response is sent. A client that
// does not read can then not delay others. gRPC ends an RPC's context once it has queued the
// response.
func (s *shares) WaitToRead(ctx context.Context, p *auth.Principal, rpc string) error {
	release, err := s.reads.Acquire(ctx, p, rpc, 1)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, release)

	if connlimit.FromContext(ctx) != nil {
		s.limiter.WaitForReaders(ctx, p.Owner())
	}
	return ctx.Err()
}

// budgetOf returns the rate limit that the named RPC draws on.
func budgetOf(rpc string) access.Budget {
	switch rpc {
	case path.Base(queueboxv1.WorkerService_Renew_FullMethodName),
		path.Base(queueboxv1.WorkerService_BatchRenew_FullMethodName):
		return access.RenewBudget
	case path.Base(queueboxv1.WorkerService_Complete_FullMethodName),
		path.Base(queueboxv1.WorkerService_Retry_FullMethodName),
		path.Base(queueboxv1.WorkerService_DeadLetter_FullMethodName),
		path.Base(queueboxv1.WorkerService_Release_FullMethodName),
		path.Base(queueboxv1.WorkerService_BatchSettle_FullMethodName):
		return access.SettleBudget
	default:
		return access.CallBudget
	}
}
