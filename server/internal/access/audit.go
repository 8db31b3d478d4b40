package access

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// For each principal and kind of rejection, the audit log writes a burst of auditBurst records
	// and then auditRate records per second. It logs the number of suppressed records every
	// auditSummaryInterval.
	auditBurst, auditRate = 100, 10
	auditSummaryInterval  = 10 * time.Second
	// maxAuditText limits the length, in characters, of a value that AuditText formats.
	maxAuditText = 1000
	// maxRejectionLogs limits the rate limiters of the audit log. Further principals share one.
	maxRejectionLogs = 200
	// maxPrincipalLabels limits the principals that metrics name. The rest share one series.
	maxPrincipalLabels = 200
)

// auditLog records admin actions and rejected requests.
type auditLog struct {
	log    *slog.Logger
	origin func(context.Context) (peer, requestID string)
	events *prometheus.CounterVec

	refusals *prometheus.CounterVec
	mu       sync.Mutex
	labelled map[string]bool // the principals that have their own series in refusals
	// Each principal and outcome has its own rate limit, so that one caller's flood cannot crowd out
	// the records of another. Admin actions are never suppressed.
	rejections map[rejectionKey]*rejectionLog
}

type rejectionKey struct{ outcome, principal string }

// rejectionLog rate-limits the audit records for one rejectionKey.
type rejectionLog struct {
	limiter    *rate.Limiter
	suppressed int64
}

// rejectionOutcome returns the outcome to log for a rejection, or "" for any other reason.
func rejectionOutcome(r api.Reason) string {
	switch r {
	case api.ReasonUnauthenticated:
		return "unauthenticated"
	case api.ReasonPermissionDenied:
		return "denied"
	case api.ReasonPrincipalLimit:
		return "limited"
	default:
		return ""
	}
}

func newAuditLog(cfg *Config, m *telemetry.Metrics) *auditLog {
	return &auditLog{
		log: cfg.AuditLogger, origin: cfg.Origin,
		events: m.Enum("queuebox_audit_events_total",
			"[STABLE] Events for the audit log, including those that it suppresses: `ok`, `failed`, `unauthenticated`, "+
				"`denied` or `limited`.",
			"outcome", "ok", "failed", "unauthenticated", "denied", "limited"),
		refusals: m.Vec("queuebox_principal_refusals_total",
			"Requests refused and connections closed because a principal reached a limit or its share of a resource. "+
				"After 200 principals, the rest count as `(other)`.", "principal", "limit"),
		labelled: map[string]bool{}, rejections: map[rejectionKey]*rejectionLog{},
	}
}

// run logs the number of records that the rate limits have suppressed. It does so periodically, and
// once more when ctx ends.
func (a *auditLog) run(ctx context.Context) {
	for done := false; !done; {
		select {
		case <-time.After(auditSummaryInterval):
		case <-ctx.Done():
			done = true
		}
		for key, n := range a.takeSuppressed() {
			a.write(ctx, &auth.Principal{Name: key.principal}, "", "", key.outcome, "suppressed", n)
		}
	}
}

// takeSuppressed returns and resets the nonzero numbers of suppressed records. It also discards idle
// rate limiters.
func (a *auditLog) takeSuppressed() map[rejectionKey]int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	counts := map[rejectionKey]int64{}
	for key, r := range a.rejections {
		if r.suppressed > 0 {
			counts[key] = r.suppressed
			r.suppressed = 0
		} else if r.limiter.Tokens() >= auditBurst {
			delete(a.rejections, key)
		}
	}
	return counts
}

// admit reports whether a rejection may be logged. If not, it counts the record as suppressed.
func (a *auditLog) admit(key rejectionKey) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.rejections[key] == nil && len(a.rejections) >= maxRejectionLogs {
		key.principal = ""
	}
	r := a.rejections[key]
	if r == nil {
		r = &rejectionLog{limiter: rate.NewLimiter(auditRate, auditBurst)}
		a.rejections[key] = r
	}
	if r.limiter.Allow() {
		return true
	}
	r.suppressed++
	return false
}

// write logs one record and omits its empty fields. details holds slog key-value pairs.
func (a *auditLog) write(ctx context.Context, p *auth.Principal, action, queue, outcome string, details ...any) {
	var principal, credential, peer, requestID string
	if p != nil {
		principal, credential = p.Name, p.Credential
	}
	if a.origin != nil {
		peer, requestID = a.origin(ctx)
	}
	var args []any
	for _, field := range [][2]string{
		{"action", action}, {"outcome", outcome}, {"principal", principal}, {"queue", queue}, {"peer", peer}, {"request_id", requestID}, {"credential", credential},
	} {
		if field[1] != "" {
			args = append(args, field[0], AuditText(field[1]))
		}
	}
	level := slog.LevelWarn
	if outcome == "ok" {
		level = slog.LevelInfo
	}
	a.log.Log(ctx, level, "audit", append(args, details...)...)
}

// rejected counts a rejected request and logs it if the rate limit allows.
func (a *auditLog) rejected(ctx context.Context, p *auth.Principal, action, queue string, reason api.Reason, cause string) {
	outcome := rejectionOutcome(reason)
	a.events.WithLabelValues(outcome).Inc()
	if a.admit(rejectionKey{outcome, p.Owner()}) {
		a.write(ctx, p, action, queue, outcome, "cause", AuditText(cause))
	}
}

// AuthenticationFailed records a failed authentication in the audit log. A transport calls it with
// the name of the RPC and a short cause, such as "unknown token". The cause must not contain the
// credential.
func (ac *Control) AuthenticationFailed(ctx context.Context, action, cause string) {
	ac.auditLog.rejected(ctx, nil, action, "", api.ReasonUnauthenticated, cause)
}

// countRefusal counts a refusal under the principal's name and the limit that it reached.
func (a *auditLog) countRefusal(p *auth.Principal, limit string) {
	name := AuditText(p.Owner())
	a.mu.Lock()
	if len(a.labelled) < maxPrincipalLabels {
		a.labelled[name] = true
	} else if !a.labelled[name] {
		name = telemetry.OtherQueues
	}
	a.mu.Unlock()
	a.refusals.WithLabelValues(name, limit).Inc()
}

// Refused records, in the audit log and a metric, that a transport refused a request or closed a
// connection because p holds its share of a resource. The limit argument names the resource, such
// as "connections", and must come from a fixed set. A nil p means that callers are not authenticated.
func (ac *Control) Refused(ctx context.Context, p *auth.Principal, action, limit string) {
	ac.auditLog.countRefusal(p, limit)
	ac.auditLog.rejected(ctx, p, action, "", api.ReasonPrincipalLimit, "the principal holds its share of "+limit)
}

// Reject records an authentication, permission or limit error in the audit log and returns it.
func (ac *Control) Reject(ctx context.Context, c *Caller, queue string, err *api.Error) error {
	if err.Reason == api.ReasonPrincipalLimit {
		ac.auditLog.countRefusal(c.Principal, err.Metadata["limit"])
	}
	ac.auditLog.rejected(ctx, c.Principal, rules[c.action].name, queue, err.Reason, err.Message)
	return err
}

// Audit records the action of c; see [Control.AuditAction].
func (ac *Control) Audit(ctx context.Context, c Caller, queue string, err error, params ...any) {
	ac.auditLog.record(ctx, c.Principal, rules[c.action].name, queue, err, params)
}

// AuditAction records an action that has no [Action] constant, such as a change to the auth file.
// err is nil for a success, and p and queue may be empty. params holds slog key-value pairs, which
// must not include secrets or message content. Invalid requests are not recorded. Authentication,
// permission and limit errors are skipped too, because the broker records them when they occur.
func (ac *Control) AuditAction(ctx context.Context, p *auth.Principal, action, queue string, err error, params ...any) {
	ac.auditLog.record(ctx, p, action, queue, err, params)
}

func (a *auditLog) record(ctx context.Context, p *auth.Principal, action, queue string, err error, params []any) {
	outcome := "ok"
	details := []any{slog.Group("params", params...)}
	if err != nil {
		failure := api.AsError(err)
		reason := failure.Reason
		if len(failure.Violations) > 0 || rejectionOutcome(reason) != "" || failure.Metadata["limit"] != "" {
			return
		}
		if errors.Is(err, ctx.Err()) {
			reason = "CANCELLED"
		}
		outcome = "failed"
		details = append(details, "cause", string(reason))
	}
	a.events.WithLabelValues(outcome).Inc()
	a.write(ctx, p, action, queue, outcome, details...)
}

// AuditRead records a request that asked for payloads or, if returned is set, one that returned a
// payload, result or checkpoint without asking. It ignores other reads, and callers without a
// principal.
func (ac *Control) AuditRead(ctx context.Context, c Caller, queue string, returned bool, err error, params ...any) {
	if ((returned && !c.Rereads) || c.action == actReadPayloads) && c.Principal != nil {
		ac.Audit(ctx, c.As(actReadPayloads), queue, err, params...)
	}
}

// HasContent reports whether any of ms includes data that only an admin may inspect.
func HasContent(ms ...storage.Message) bool {
	for i := range ms {
		if len(ms[i].Payload)+len(ms[i].Preview)+len(ms[i].Result)+len(ms[i].Checkpoint) > 0 {
			return true
		}
	}
	return false
}

// AuditText formats v for the audit log. It truncates the text, because the client controls the
// size of v.
func AuditText(v any) string { return fmt.Sprintf("%.*s", maxAuditText, fmt.Sprintf("%+v", v)) }

// AuditedFilter logs the non-empty fields of a Filter. It hides values that may contain message
// content.
type AuditedFilter api.Filter

// LogValue implements slog.LogValuer.
func (f AuditedFilter) LogValue() slog.Value {
	var attrs []slog.Attr
	add := func(key string, set bool, value any) {
		if set {
			attrs = append(attrs, slog.String(key, AuditText(value)))
		}
	}

	states := make([]string, len(f.States))
	reasons := make([]string, len(f.DeadReasons))
	for i, s := range f.States {
		states[i] = api.StateName(s)
	}
	for i, r := range f.DeadReasons {
		reasons[i] = api.DeadReasonName(r)
	}

	const hidden = "(hidden)"
	add("states", len(states) > 0, states)
	add("statuses", len(f.Statuses) > 0, f.Statuses)
	add("task", f.Task != "", f.Task)
	add("dead_reasons", len(reasons) > 0, reasons)
	add("reason_codes", len(f.ReasonCodes) > 0, f.ReasonCodes)
	add("message_ids", len(f.MessageIDs) > 0, f.MessageIDs)
	add("worker_id", f.WorkerID != "", f.WorkerID)
	add("min_create_time", !f.MinCreateTime.IsZero(), api.FormatTime(f.MinCreateTime))
	add("max_create_time", !f.MaxCreateTime.IsZero(), api.FormatTime(f.MaxCreateTime))
	add("min_finish_time", !f.MinFinishTime.IsZero(), api.FormatTime(f.MinFinishTime))
	add("max_finish_time", !f.MaxFinishTime.IsZero(), api.FormatTime(f.MaxFinishTime))
	add("ordering_key", f.OrderingKey != "", hidden)
	add("group_key", f.GroupKey != "", hidden)
	add("batch_key", f.BatchKey != "", hidden)
	add("batch_queue", f.BatchQueue != "", f.BatchQueue)
	add("after_batch", f.AfterBatch != "", hidden)
	add("attributes", len(f.Attributes) > 0, hidden)
	add("payload_contains", f.PayloadContains != "", hidden)
	add("search", f.Search != "", hidden)
	add("search_payload", f.SearchPayload, true)
	add("error_group", f.ErrorGroup != "", f.ErrorGroup)
	add("error_contains", f.ErrorContains != "", hidden)
	return slog.GroupValue(attrs...)
}
