package broker

import (
	"context"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// usage returns the bytes in use and the number of fairness keys that hold them.
func (b *streamMemory) usage() (used int64, conns int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used, len(b.byKey)
}

// Rules: T4
func TestStreamMemory_MemoryBackpressure(t *testing.T) {
	b := newStreamMemory(200, prometheus.NewGauge(prometheus.GaugeOpts{Name: "queuebox_x", Help: "Test gauge."}))
	one, two, other := b.open("", "a"), b.open("", "a"), b.open("", "b")
	require.NoError(t, one.wait(t.Context()))
	require.NoError(t, one.admit(60))
	require.NoError(t, other.wait(t.Context()), "another key has its own share")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, two.wait(ended), context.Canceled)
	waited := make(chan error, 1)
	go func() { waited <- two.wait(t.Context()) }()
	require.NoError(t, other.admit(50))
	require.ErrorIs(t, other.wait(ended), context.Canceled, "half of the total is in use")
	require.NoError(t, b.open("", "c").wait(ended), "a key that holds no memory may continue")
	require.NoError(t, other.admit(200))
	require.NoError(t, b.open("", "c").wait(ended), "it may read requests even at the full limit")
	require.ErrorIs(t, other.wait(ended), context.Canceled)
	other.close()
	one.release(20)
	require.NoError(t, <-waited)
	one.close()
	one.release(40)
	require.NoError(t, one.admit(7))
	used, conns := b.usage()
	require.Zero(t, used)
	require.Zero(t, conns)
}

// Backpressure begins at half the memory limit. Requests that were already in transit are admitted
// up to the full limit.
//
// Rules: T4
func TestStreamMemory_MemoryAdmission(t *testing.T) {
	const mib = 1 << 20
	b := newStreamMemory(16*mib, prometheus.NewGauge(prometheus.GaugeOpts{Name: "queuebox_x", Help: "Test gauge."}))
	one, two, other := b.open("", "a"), b.open("", "a"), b.open("", "b")
	require.NoError(t, one.admit(3*mib))
	require.NoError(t, two.admit(3*mib))
	require.NoError(t, two.admit(2*mib), "the request fits into the upper half")
	require.Error(t, two.admit(smallRequest+1), "one key gets half of the limit")
	require.NoError(t, two.admit(smallRequest), "small requests are always admitted")
	two.release(smallRequest)
	require.NoError(t, other.admit(8*mib))
	require.Error(t, b.open("", "c").admit(smallRequest+1))
	used, _ := b.usage()
	require.EqualValues(t, 16*mib, used, "rejected requests hold no memory")
	one.close()
	two.close()
	other.close()
	require.NoError(t, b.open("", "d").admit(20*mib), "any size is admitted below the threshold")
}
