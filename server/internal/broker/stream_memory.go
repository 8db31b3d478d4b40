package broker

import (
	"context"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/internal/api"
)

const (
	// Estimated memory overhead in bytes: itemOverhead for each renewal, and requestOverhead for
	// each request in progress.
	itemOverhead, requestOverhead = 1 << 10, 4 << 10
	// smallRequest is the size in bytes up to which a request is accepted even at the memory limit.
	// The transport buffers about this much per stream anyway.
	smallRequest = 256 << 10
)

// streamMemory limits the memory held by the pending requests of all streams. A request can be
// large, because its ids and tokens have not been validated yet.
//
// When usage reaches half the limit, streams stop reading requests, which
// applies backpressure to workers. (See [streamAccount.wait] for an exception.) The other half is
// reserved for streams already blocked in Recv, whose next request has an unknown size. If such a
// request is larger than smallRequest and does not fit in the remaining memory, it is rejected and
// its stream ends.
//
// Lower thresholds apply to the combined usage of the streams with the same Caller.FairnessKey:
// backpressure starts at a quarter of the limit, and large requests are rejected at half.
//
// All of this applies to each principal separately, with its share of the memory as the limit.
type streamMemory struct {
	limit int64
	gauge prometheus.Gauge

	mu      sync.Mutex
	used    int64
	byKey   map[streamKey]int64
	byOwner map[string]int64
	freed   chan struct{} // closed when memory is released; nil if no session is waiting
}

type streamKey struct {
	owner string
	group any // Caller.FairnessKey
}

func newStreamMemory(limit int64, gauge prometheus.Gauge) *streamMemory {
	return &streamMemory{limit: limit, gauge: gauge, byKey: map[streamKey]int64{}, byOwner: map[string]int64{}}
}

// streamAccount tracks how many bytes of the shared memory limit one stream uses. It is guarded by
// pool.mu.
type streamAccount struct {
	pool   *streamMemory
	key    streamKey
	used   int64
	closed bool
}

func (m *streamMemory) open(owner string, group any) *streamAccount {
	return &streamAccount{pool: m, key: streamKey{owner, group}}
}

// shareLocked returns the bytes that the account's principal holds and may hold. Small requests
// can overdraw a share, so the result has a minimum that other principals cannot take away.
func (a *streamAccount) shareLocked() (used, limit int64) {
	m := a.pool
	used = m.byOwner[a.key.owner]
	return used, max(used+share.Room(a.key.owner, used, m.limit-m.used), m.limit/16)
}

// wait blocks until usage is below the backpressure thresholds (see [streamMemory]) or ctx ends. It
// never blocks if the streams with this account's FairnessKey hold no memory, so that other clients
// cannot delay their renewals.
func (a *streamAccount) wait(ctx context.Context) error {
	m := a.pool
	for {
		m.mu.Lock()
		if a.hasRoomLocked() || m.byKey[a.key] == 0 {
			m.mu.Unlock()
			return nil
		}
		if m.freed == nil {
			m.freed = make(chan struct{})
		}
		freed := m.freed
		m.mu.Unlock()

		select {
		case <-freed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *streamAccount) hasRoomLocked() bool {
	used, limit := a.shareLocked()
	return used < max(1, limit/2) && a.pool.byKey[a.key] < max(1, limit/4)
}

// admit reserves n bytes for a received request. It always succeeds if n is at most smallRequest or
// current usage is below the backpressure thresholds (see [streamMemory]). Otherwise it fails if
// the request would raise total usage above the limit, or the usage of this account's FairnessKey
// above half the limit.
func (a *streamAccount) admit(n int64) error {
	m := a.pool
	m.mu.Lock()
	defer m.mu.Unlock()

	used, limit := a.shareLocked()
	if n > smallRequest {
		underPressure := !a.hasRoomLocked() || m.used >= m.limit
		exceedsShare := used+n > limit || m.byKey[a.key]+n > limit/2
		if underPressure && exceedsShare {
			return api.Errorf(api.ReasonOverloaded, "stream memory limit reached; this request (about %d bytes) was not applied; "+
				"resend it on a new stream, send smaller requests or raise --max-stream-bytes", n)
		}
	}

	a.addLocked(n)
	return nil
}

func (a *streamAccount) release(n int64) {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.addLocked(-n)
}

// close releases all of the account's memory. Later changes to the account are ignored.
func (a *streamAccount) close() {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.addLocked(-a.used)
	a.closed = true
}

func (a *streamAccount) addLocked(n int64) {
	if n == 0 || a.closed {
		return
	}

	m := a.pool
	a.used += n
	m.used += n
	m.byKey[a.key] += n
	if m.byKey[a.key] == 0 {
		delete(m.byKey, a.key)
	}
	m.byOwner[a.key.owner] += n
	if m.byOwner[a.key.owner] == 0 {
		delete(m.byOwner, a.key.owner)
	}

	m.gauge.Set(float64(m.used))
	if n < 0 && m.freed != nil {
		close(m.freed)
		m.freed = nil
	}
}

// requestBytes estimates the memory that a request holds until its response is sent.
func requestBytes(rs []Renewal) int64 {
	if len(rs) == 0 {
		return 0
	}
	n := requestOverhead + len(rs)*itemOverhead
	for i := range rs {
		n += len(rs[i].Claim.MessageID) + len(rs[i].Claim.Token)
	}
	return int64(n)
}
