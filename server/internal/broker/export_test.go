package broker

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const HeartbeatQueue = heartbeatQueue

func (b *Broker) WatchedClaims() int { return b.leases.Watched() }

func (b *Broker) AwaitedMessages() int { return len(b.finishes.byRef) }

func (b *Broker) SetSendTimeout(d time.Duration) { b.sendTimeout = d }

// HoldStreamMemory takes n bytes of stream memory for another connection.
func (b *Broker) HoldStreamMemory(n int64) (release func()) {
	other := b.memory.open("", "other")
	_ = other.admit(n) // any size is admitted while no memory is in use
	return other.close
}

// StreamMemory returns the bytes in use and the number of fairness keys that hold them.
func (b *Broker) StreamMemory() (used int64, keys int) { return b.memory.usage() }

func (b *Broker) IngestAll(ctx context.Context) error {
	return b.ingestAll(ctx, storage.IncomingFilter{}, time.Minute)
}
