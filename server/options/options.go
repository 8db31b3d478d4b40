// Package options holds the options of a replica that do not depend on how clients connect to it.
// server.Config embeds them.
package options

import (
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

// Options configures the queues of a replica. Start from [Default] and set Store.
type Options struct {
	Store  storage.Store
	Logger *slog.Logger
	// Registry receives the metrics. If several replicas share a registry, give each a
	// distinguishing label with prometheus.WrapRegistererWith.
	Registry prometheus.Registerer
	// TracerProvider, if not nil, records a span for each enqueue and delivery of a message.
	TracerProvider trace.TracerProvider
	// Version is reported by GetServerInfo and by the queuebox_build_info metric.
	Version string
	// Replica is the name of this replica. ListWorkers reports it for each worker whose
	// latest request went to this replica. The default is "hostname/pid".
	Replica string

	// PrincipalLimits holds the default limits of a principal (an authenticated caller). Each field
	// applies unless the principal sets that limit itself. A zero field means no default limit.
	PrincipalLimits auth.Limits
	// AuditLogger receives admin actions and rejected requests. If it is nil, Logger receives them.
	AuditLogger *slog.Logger

	// CreateQueues makes the replica create a missing queue when a message is enqueued to it,
	// including a follow-up message. The new queue has the settings in QueueDefaults.
	CreateQueues bool
	// MaxQueues limits the number of queues, however they are created. Zero means no limit. Only the
	// queues in which relay sources keep rejected events can exceed it.
	MaxQueues int
	// MaxSchedules limits the stored schedules of each queue and of each principal. Concurrent
	// requests can exceed it slightly. Zero means no limit.
	MaxSchedules int
	// QueueDefaults holds the default queue settings. They apply to queues that an enqueue creates
	// and to the settings that CreateQueue leaves unset.
	QueueDefaults storage.QueueSettings
	// MaxPayloadBytes limits the size of a message's payload. It also limits the size of the result
	// that a worker stores when it completes a message.
	MaxPayloadBytes int64
	// MaxWait caps the wait of Claim and WaitMessage.
	MaxWait time.Duration
	// PollInterval is how often the replica checks the database for ready messages while claim
	// requests are waiting and no notification of new messages arrives. It must be at most 1s.
	PollInterval time.Duration
	// MaxWaiters limits the number of claim requests and WaitMessage calls in progress. WaitMessage
	// calls may use at most half of it.
	MaxWaiters int
	// MaxStreamBytes limits the memory used by pending requests of all Heartbeat streams.
	MaxStreamBytes int64
	// Batching combines concurrent requests of the same kind into one storage call. This option is a
	// preview, so any release may change it.
	Batching bool
	// QueueLabels is the maximum number of queues that metrics report by name. Any further queues
	// share the label value "(other)".
	QueueLabels int
}

// Default returns Options that lack only a Store. It discards logs and uses a new registry.
func Default() Options {
	host, _ := os.Hostname() // on failure, the replica name has only the pid
	return Options{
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
		PrincipalLimits: auth.Limits{Streams: 4000},
		MaxStreamBytes:  64 << 20,
		Batching:        true,
		QueueLabels:     100,
	}
}
