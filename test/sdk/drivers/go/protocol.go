package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"google.golang.org/genproto/googleapis/rpc/code"

	queuebox "github.com/queuebox/queuebox/client/go"
)

const invalidText = "bad\x00\xe9"

type object = map[string]any

type milliseconds int64

func (ms milliseconds) duration() time.Duration { return time.Duration(ms) * time.Millisecond }

type command struct {
	Op, Address, Token, Queue, Codec, ID, Key, Action, SQL, Traceparent string

	CAFile      string       `json:"ca_file"`
	CertFile    string       `json:"cert_file"`
	KeyFile     string       `json:"key_file"`
	Deadline    milliseconds `json:"deadline_ms"`
	Timeout     milliseconds `json:"timeout_ms"`
	StopTimeout milliseconds `json:"stop_timeout_ms"`
	Lease       milliseconds `json:"lease_ms"`
	Wait        milliseconds `json:"wait_ms"`

	Tracing, Commit bool
	Autocommit      bool
	Max             int
	Message         message
	Messages        []message
	Members         []member
	Database        database
	Queues          []workQueue
	Settings        *settings
	Background      bool
	GenerateKeys    *bool `json:"generate_keys"`

	Name, Cron string
	TimeZone   string       `json:"time_zone"`
	Every      milliseconds `json:"every_ms"`
	Count      int32

	Task        string
	Selection   selection
	Limit       int
	PageToken   string `json:"page_token"`
	IncludeData bool   `json:"include_data"`
	Middleware  bool
}

type member struct {
	Queue   string
	Message message
}

type workQueue struct {
	Name, Codec string
	Concurrency int
	Prefetch    int
	Echo        bool
	Settings    *settings
	Tasks       []string
	TasksOnly   bool `json:"tasks_only"`

	TaskTimeouts map[string]milliseconds `json:"task_timeouts_ms"`
	TaskRetries  map[string]retryPolicy  `json:"task_retries"`
}

type retryPolicy struct {
	MaxAttempts int32        `json:"max_attempts"`
	MinBackoff  milliseconds `json:"min_backoff_ms"`
	MaxBackoff  milliseconds `json:"max_backoff_ms"`
}

func (p retryPolicy) convert() queuebox.RetryPolicy {
	return queuebox.RetryPolicy{MaxAttempts: p.MaxAttempts, MinBackoff: p.MinBackoff.duration(), MaxBackoff: p.MaxBackoff.duration()}
}

type settings struct {
	MaxAttempts        *int32       `json:"max_attempts"`
	MaxInFlight        *int32       `json:"max_in_flight"`
	MinBackoff         milliseconds `json:"min_backoff_ms"`
	MaxBackoff         milliseconds `json:"max_backoff_ms"`
	DefaultLease       milliseconds `json:"default_lease_ms"`
	MaxClaimsPerSecond *float64     `json:"max_claims_per_second"`
	BlockOnDead        *bool        `json:"block_on_dead"`
	Multiplier, Jitter *float64

	MaxInFlightPerGroup        *int32   `json:"max_in_flight_per_group"`
	MaxClaimsPerSecondPerGroup *float64 `json:"max_claims_per_second_per_group"`
}

func (s *settings) convert() queuebox.QueueSettings {
	return queuebox.QueueSettings{
		MaxAttempts: s.MaxAttempts, MaxInFlight: s.MaxInFlight, MinBackoff: s.MinBackoff.duration(), MaxBackoff: s.MaxBackoff.duration(),
		Multiplier: s.Multiplier, Jitter: s.Jitter, DefaultLease: s.DefaultLease.duration(),
		MaxClaimsPerSecond: s.MaxClaimsPerSecond, BlockOnDead: s.BlockOnDead,
		MaxInFlightPerGroup: s.MaxInFlightPerGroup, MaxClaimsPerSecondPerGroup: s.MaxClaimsPerSecondPerGroup,
	}
}

// order is the declared type of the codec "typed".
type order struct {
	UnitPrice int64     `json:"unit_price"`
	GiftNote  string    `json:"gift_note,omitempty"`
	Total     string    `json:"total,omitempty"`
	PaidAt    time.Time `json:"paid_at,omitzero"`
	Gift      bool      `json:"gift"`
	Receipt   []byte    `json:"receipt,omitempty"`
}

type database struct {
	Engine, Host, User, Password, Name string
	Port                               json.Number
}

type message struct {
	Data        json.RawMessage
	Key, Task   string
	Priority    int32
	Attributes  map[string]string
	OrderingKey string       `json:"ordering_key,omitempty"`
	Delay       milliseconds `json:"delay_ms,omitempty"`
	MaxAttempts int32        `json:"max_attempts,omitempty"`
	InvalidKey  bool         `json:"invalid_key,omitempty"`

	GroupKey       string       `json:"group_key,omitempty"`
	BatchKey       string       `json:"batch_key,omitempty"`
	BatchQueue     string       `json:"batch_queue,omitempty"`
	AfterBatch     string       `json:"after_batch,omitempty"`
	RequireSuccess bool         `json:"require_success,omitempty"`
	LeaveGroup     bool         `json:"leave_group,omitempty"`
	LeaveBatch     bool         `json:"leave_batch,omitempty"`
	ReplacePending bool         `json:"replace_pending,omitempty"`
	MaxDelay       milliseconds `json:"max_delay_ms,omitempty"`
}

func (m message) data(codec string) any {
	if codec != "bytes" {
		return m.Data
	}
	var data []byte
	check(json.Unmarshal(m.Data, &data))
	return data
}

func (m message) options() []queuebox.EnqueueOption {
	if m.InvalidKey {
		m.Key = invalidText
	}
	options := []queuebox.EnqueueOption{
		queuebox.WithIdempotencyKey(m.Key), queuebox.WithOrderingKey(m.OrderingKey), queuebox.WithPriority(m.Priority),
		queuebox.WithDelay(m.Delay.duration()), queuebox.WithMaxAttempts(m.MaxAttempts), queuebox.WithAttributes(m.Attributes),
		queuebox.WithGroupKey(m.GroupKey), queuebox.WithMaxDelay(m.MaxDelay.duration()),
		queuebox.WithBatchKey(m.BatchKey), queuebox.WithBatchQueue(m.BatchQueue), queuebox.WithAfterBatch(m.AfterBatch),
	}
	if m.RequireSuccess {
		options = append(options, queuebox.WithRequireSuccess())
	}
	if m.LeaveGroup {
		options = append(options, queuebox.WithLeaveGroup())
	}
	if m.LeaveBatch {
		options = append(options, queuebox.WithLeaveBatch())
	}
	if m.ReplacePending {
		options = append(options, queuebox.WithReplacePending())
	}
	return options
}

// emit writes line to standard output as JSON. Goroutines may call it concurrently, because os.File
// serializes writes.
func emit(line object) { check(json.NewEncoder(os.Stdout).Encode(line)) }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func describe(err error) object {
	out := object{"message": err.Error()}
	if e, ok := errors.AsType[*queuebox.Error](err); ok {
		out["code"], out["reason"], out["field"] = code.Code(e.Code()).String(), e.Reason, e.Field()
		out["batch_key"] = e.Metadata["batch_key"]
	}
	if e, ok := errors.AsType[*queuebox.NotCompletedError](err); ok {
		out["replaced_by"] = e.ReplacedBy
	}
	return out
}

// unixMilli returns 0 for the zero time.
func unixMilli(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

func causeOf(ctx context.Context) string {
	for name, cause := range map[string]error{
		"lost": queuebox.ErrClaimLost, "cancelled": queuebox.ErrCancelled,
		"timeout": queuebox.ErrHandlerTimeout, "shutdown": queuebox.ErrStopped,
	} {
		if errors.Is(context.Cause(ctx), cause) {
			return name
		}
	}
	return context.Cause(ctx).Error()
}

type spanExporter struct{}

func (spanExporter) Shutdown(context.Context) error { return nil }

func (spanExporter) ExportSpans(_ context.Context, spans []sdktrace.ReadOnlySpan) error {
	for _, s := range spans {
		emit(object{
			"event": "span", "name": s.Name(),
			"trace_id": s.SpanContext().TraceID(), "span_id": s.SpanContext().SpanID(), "parent_id": s.Parent().SpanID(),
		})
	}
	return nil
}
