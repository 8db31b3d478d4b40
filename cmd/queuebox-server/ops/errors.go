package ops

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// rpcError is a gRPC error formatted for the command line.
type rpcError struct {
	text       string
	code       codes.Code
	reason     string // empty if the error did not come from QueueBox
	retryDelay time.Duration
	err        error
}

func (e *rpcError) Error() string { return e.text }
func (e *rpcError) Unwrap() error { return e.err }

// explain formats an RPC error with its reason, the offending flags and a remedy.
func (s *session) explain(err error) error {
	st := status.Convert(err)
	e := &rpcError{code: st.Code(), err: err}
	var info *errdetails.ErrorInfo
	var violations []string
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			info = d
		case *errdetails.RetryInfo:
			e.retryDelay = d.GetRetryDelay().AsDuration()
		case *errdetails.BadRequest:
			for _, v := range d.GetFieldViolations() {
				violations = append(violations, flagOf(v.GetField())+": "+withFlags(v.GetDescription()))
			}
		}
	}

	if info == nil {
		e.text = s.transportError(st)
		return e
	}

	e.reason = info.GetReason()
	text := st.Message()
	if i := strings.LastIndex(text, "; "); i >= 0 && (e.reason == "QUEUE_NOT_FOUND" || e.reason == "QUEUE_NOT_EMPTY") {
		text = text[:i] // drop the server's advice; hintFor adds advice for the CLI below
	}
	if len(violations) > 0 {
		text = strings.Join(violations, "; ")
	}

	var fields strings.Builder
	fields.WriteString(e.reason)
	for _, key := range slices.Sorted(maps.Keys(info.GetMetadata())) {
		if key == "field" {
			continue // the error text already names the field
		}
		fmt.Fprintf(&fields, ", %s=%s", key, info.GetMetadata()[key])
	}
	e.text = fmt.Sprintf("%s (%s)", text, &fields)
	if hint := hintFor(e.reason); hint != "" {
		e.text += "; " + hint
	}
	if e.reason == "UNAUTHENTICATED" && info.GetMetadata()["cause"] == "MISSING" {
		e.text += "; set QUEUEBOX_TOKEN or --token-file"
	}
	e.text = escape(e.text)
	return e
}

// hintFor returns command-line advice for an error reason such as QUEUE_NOT_FOUND. It returns ""
// if there is no advice for that reason.
func hintFor(reason string) string {
	switch reason {
	case "QUEUE_NOT_FOUND":
		return "'queues list' shows the existing queues"
	case "QUEUE_NOT_EMPTY":
		return "process or purge them first, or pass --force to delete them too"
	case "QUEUE_EXISTS":
		return "use 'queues update' to change it"
	case "MESSAGE_NOT_FOUND":
		return "'messages list' shows the existing messages"
	case "ETAG_MISMATCH":
		return "'queues get' shows the current settings and etag"
	default:
		return ""
	}
}

// transportError describes a gRPC error that did not come from QueueBox and so has no ErrorInfo
// detail. Examples are a connection failure, a timeout and a proxy's response.
func (s *session) transportError(st *status.Status) string {
	what := escape(st.Message())
	switch st.Code() {
	case codes.Unavailable:
		return s.connectionError(what)
	case codes.DeadlineExceeded:
		return fmt.Sprintf("%s did not respond within %s; check the server and the network, or increase --timeout", s.server, s.timeout)
	case codes.Unauthenticated:
		return fmt.Sprintf("cannot authenticate to %s: %s", s.server, what)
	case codes.Canceled:
		return "interrupted"
	case codes.Unimplemented:
		return fmt.Sprintf("%s does not support this RPC; check that it is an up-to-date QueueBox server (%s)", s.server, what)
	case codes.ResourceExhausted:
		return fmt.Sprintf("%s: request or response exceeds a gRPC limit: %s", s.server, what)
	default:
		return fmt.Sprintf("%s returned %s: %s; is it a QueueBox server?", s.server, st.Code(), what)
	}
}

// connectionError describes a failed connection and suggests a remedy. It matches on the error
// text, because gRPC reports the cause in no other form.
func (s *session) connectionError(what string) string {
	_, dialError, dialFailed := strings.Cut(what, "Error while dialing: ")
	_, tlsError, tlsFailed := strings.Cut(what, "authentication handshake failed: ")
	closed := !dialFailed && regexp.MustCompile(`preface|broken pipe|connection reset|closed network connection|remote error: tls`).MatchString(what)
	hint := "start the server, or set --server HOST:PORT or QUEUEBOX_SERVER"
	switch {
	case dialFailed:
		what = strings.TrimSuffix(dialError, `"`)
	case tlsFailed:
		what = "TLS handshake failed: " + strings.TrimSuffix(tlsError, `"`)
		hint = "if the server does not use TLS, omit --server-tls, --ca-cert and --client-cert"
		if strings.Contains(what, "x509:") {
			hint = "pass the server's CA with --ca-cert, and use a --server name that its certificate lists"
		}
	case strings.Contains(what, "HTTP/1.1"):
		what = "the port serves HTTP/1.1 instead of gRPC"
		hint = "set --server to the server's --listen address, not its --http-listen or --metrics-listen address"
	case closed && s.tls:
		hint = "check that any --client-cert is current and signed by the server's --tls-client-ca"
	case closed:
		hint = "if the server uses TLS, pass --server-tls or --ca-cert"
	}
	return fmt.Sprintf("cannot connect to %s: %s; %s", s.server, what, hint)
}

// flagOf formats the name of a request field for an error message. It returns "--flag (field)" if a
// command-line flag sets the field, and otherwise just the field name.
func flagOf(field string) string {
	name := strings.TrimPrefix(strings.TrimPrefix(field, "queue."), "filter.")
	name, _, _ = strings.Cut(strings.TrimPrefix(name, "schedule."), "[")
	if strings.HasPrefix(name, "attributes.") {
		name = "attributes"
	}
	if flag, ok := flagOfField()[name]; ok {
		return fmt.Sprintf("--%s (%s)", flag, field)
	}
	return field
}

// apiName matches a quoted value, or a name of a field or RPC that cannot be an ordinary word.
var apiName = regexp.MustCompile(`"(\\.|[^"\\])*"|\b(filter\.)?[a-z]+(_[a-z]+)+\b|ListErrorGroups`)

// withFlags replaces the API's names in the description of a violation with the command line's.
func withFlags(description string) string {
	return apiName.ReplaceAllStringFunc(description, func(name string) string {
		if name == "ListErrorGroups" {
			return "'messages errors'"
		}
		if flag, ok := flagOfField()[strings.TrimPrefix(name, "filter.")]; ok {
			return "--" + flag
		}
		return name
	})
}

// flagOfField maps request fields to the flags that set them.
func flagOfField() map[string]string {
	flags := map[string]string{
		"states": "state", "dead_reasons": "dead-reason", "ordering_key": "ordering-key", "error_contains": "error-contains",
		"min_create_time": "since", "max_create_time": "before", "worker_id": "worker", "message_ids": "id", "reason_codes": "reason-code",
		"max_messages": "max-messages", "spread_ms": "spread", "max_attempts": "max-attempts", "payload": "payload", "etag": "etag",
		"content_type": "content-type", "attributes": "attribute", "metadata": "metadata", "idempotency_key": "idempotency-key", "priority": "priority",
		"delay_ms": "delay", "available_time": "at", "expire_time": "expire",
		"group_key": "group-key", "replace_pending": "replace-pending",
		"batch_key": "batch-key", "batch_queue": "batch-queue", "after_batch": "after-batch", "require_success": "require-success",
		"statuses": "status", "task": "task", "error_group": "error-group", "min_finish_time": "finished-since", "max_finish_time": "finished-before",
		"payload_contains": "payload-contains", "search": "search", "all": "all", "allow_earlier": "allow-earlier", "resume_token": "resume",
		"max_delay_ms": "max-delay", "max_groups": "limit",
		"cron": "cron", "every_ms": "every", "time_zone": "time-zone", "catch_up_ms": "catch-up", "count": "count",
	}
	for _, f := range settingFlags() {
		flags[f.field] = f.flag
	}
	return flags
}
