package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

// MaxPayloadLimit is the largest allowed Config.MaxPayloadBytes.
const MaxPayloadLimit = 32 << 20

// Config configures a Broker. Start from [DefaultConfig] and set Store.
type Config struct {
	Store  storage.Store
	Logger *slog.Logger
	// Registry receives the metrics. If several brokers share a registry, give each a
	// distinguishing label with prometheus.WrapRegistererWith.
	Registry prometheus.Registerer
	// TracerProvider, if not nil, records a span for each enqueue and delivery of a message.
	TracerProvider trace.TracerProvider
	// Version is reported by Info and by the queuebox_build_info metric.
	Version string
	// Replica is the name of this broker. [Inspector.ListWorkers] reports it for each worker whose
	// latest request went to this broker. The default is "hostname/pid".
	Replica string

	// RequirePrincipal rejects every Caller that has no Principal. It must be set whenever a
	// transport authenticates its clients. In-process callers can then use auth.Unrestricted.
	RequirePrincipal bool
	// PrincipalLimits holds the default limits of a principal (an authenticated caller). Each field
	// applies unless the principal sets that limit itself. A zero field means no default limit.
	PrincipalLimits auth.Limits
	// AuditLogger receives admin actions and rejected requests. If it is nil, Logger receives them.
	AuditLogger *slog.Logger
	// Origin, if set, returns the client address and the request id for an audit record, given the
	// request's context. Package server provides a default for gRPC.
	Origin func(ctx context.Context) (peer, requestID string)
	// BeforeClaim, if set, runs before each storage call that claims messages for the principal with
	// the given [auth.Principal.Owner]. It may delay the claims on that queue. Package server sets it.
	BeforeClaim func(ctx context.Context, owner string)

	// CreateQueues makes the broker create a missing queue when a message is enqueued to it,
	// including a message in Settlement.FollowUps. The new queue has the settings in QueueDefaults.
	CreateQueues bool
	// MaxQueues limits the number of queues, however they are created. Zero means no limit.
	MaxQueues int
	// MaxSchedules limits the stored schedules of each queue and of each principal. Concurrent
	// requests can exceed it slightly. Zero means no limit.
	MaxSchedules int
	// QueueDefaults holds the default queue settings. They apply to queues that an enqueue creates
	// and to unset fields of QueueSpec.Settings.
	QueueDefaults storage.QueueSettings
	// MaxPayloadBytes limits the size of a message's payload. It also limits the size of the result
	// that a worker stores when it completes a message.
	MaxPayloadBytes int64
	// MaxWait caps ClaimRequest.Wait and the wait of WaitMessage.
	MaxWait time.Duration
	// PollInterval is how often the broker checks the database for ready messages while claim
	// requests are waiting and no notification of new messages arrives. It must be at most 1s.
	PollInterval time.Duration
	// IdlePollInterval, if positive, is how often an idle broker queries the database. A broker is
	// idle after 30 seconds without producers or workers. Maintenance, readiness checks and the
	// processing of client transactions are then delayed by up to this interval.
	IdlePollInterval time.Duration
	// MaxWaiters limits the number of claim requests and WaitMessage calls in progress. WaitMessage
	// calls may use at most half of it.
	MaxWaiters int
	// MaxStreamBytes limits the memory used by pending requests and deliveries of all streams.
	MaxStreamBytes int64
	// Batching combines concurrent requests of the same kind into one storage call.
	Batching bool
	// QueueLabels is the maximum number of queues that metrics report by name. Any further queues
	// share the label value "(other)".
	QueueLabels int
}

// DefaultConfig returns a Config that lacks only a Store. It discards logs and uses a new registry.
func DefaultConfig() Config {
	host, _ := os.Hostname() // on failure, the replica name has only the pid
	return Config{
		Logger:       slog.New(slog.DiscardHandler),
		Registry:     prometheus.NewRegistry(),
		Version:      "dev",
		Replica:      fmt.Sprintf("%s/%d", host, os.Getpid()),
		CreateQueues: true,
		MaxQueues:    10_000,
		MaxSchedules: 10_000,
		QueueDefaults: storage.QueueSettings{
			DefaultLease:       30 * time.Second,
			MinLease:           time.Second,
			MaxLease:           12 * time.Hour,
			MaxAttempts:        20,
			Retry:              storage.RetryPolicy{Min: time.Second, Max: time.Hour, Multiplier: 2, Jitter: 0.2},
			Ordering:           storage.OrderingSkipDead,
			CompletedRetention: time.Hour,
		},
		MaxPayloadBytes: 1 << 20,
		MaxWait:         20 * time.Second,
		PollInterval:    time.Second,
		MaxWaiters:      10_000,
		PrincipalLimits: auth.Limits{Waiters: 4000, Streams: 4000}, // one principal cannot use up MaxWaiters
		MaxStreamBytes:  64 << 20,
		Batching:        true,
		QueueLabels:     100,
	}
}

func (c *Config) validate() error {
	switch {
	case c.Store == nil || c.Logger == nil || c.Registry == nil:
		return errors.New("the fields Store, Logger and Registry are required; start from DefaultConfig and set Store")
	case c.MaxPayloadBytes < 1 || c.MaxPayloadBytes > MaxPayloadLimit:
		return fmt.Errorf("MaxPayloadBytes is %d; it must be between 1 and %d", c.MaxPayloadBytes, MaxPayloadLimit)
	case c.IdlePollInterval != 0 && c.IdlePollInterval < time.Second:
		return fmt.Errorf("IdlePollInterval is %v; it must be 0 or at least 1s", c.IdlePollInterval)
	case c.PollInterval <= 0 || c.PollInterval > time.Second:
		return fmt.Errorf("PollInterval is %v; it must be positive and at most 1s", c.PollInterval)
	case c.MaxWait <= 0 || c.MaxWaiters < 1 || c.MaxStreamBytes < 1:
		return fmt.Errorf("MaxWait (%v), MaxWaiters (%d) and MaxStreamBytes (%d) must be positive", c.MaxWait, c.MaxWaiters, c.MaxStreamBytes)
	case c.MaxQueues < 0 || c.QueueLabels < 0:
		return fmt.Errorf("MaxQueues (%d) and QueueLabels (%d) must not be negative", c.MaxQueues, c.QueueLabels)
	}
	if err := c.PrincipalLimits.Validate(); err != nil {
		return fmt.Errorf("PrincipalLimits: %w", err)
	}
	var v validator
	if v.settings(c.QueueDefaults); len(v.violations) > 0 {
		return fmt.Errorf("queue defaults: %s %s", v.violations[0].Field, v.violations[0].Description)
	}
	if limit := c.Store.Capabilities().MaxPayload; limit > 0 && c.MaxPayloadBytes > limit {
		return fmt.Errorf("MaxPayloadBytes is %d, but the database accepts at most %d; lower --max-payload-bytes "+
			"or, on MySQL and MariaDB, raise max_allowed_packet", c.MaxPayloadBytes, limit)
	}
	return nil
}

// maxResponseBytes returns the limit on the encoded size of a claim response or a page of messages.
// The limit is 3.5 MiB, because gRPC clients accept 4 MiB by default. It is higher if a payload of
// MaxPayloadBytes needs more room.
func (c *Config) maxResponseBytes() int64 { return max(7<<19, c.MaxPayloadBytes+1<<20) }
