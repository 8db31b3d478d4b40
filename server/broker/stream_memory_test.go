package broker

import (
	"context"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// look tells what all streams hold, and how many connections they belong to.
func (b *streamMemory) usage() (used int64, conns int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used, len(b.byKey)
}

// TestT4AStreamWaitsForRoom is the bound by itself.
func TestT4AStreamWaitsForRoom(t *testing.T) {
	b := newStreamMemory(200, prometheus.NewGauge(prometheus.GaugeOpts{Name: "queuebox_x", Help: "Test gauge."}))
	one, two, other := b.open("a"), b.open("a"), b.open("b")
	require.NoError(t, one.wait(t.Context()))
	require.NoError(t, one.admit(60))
	require.NoError(t, other.wait(t.Context()), "half of it is for one connection")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, two.wait(ended), context.Canceled)
	waited := make(chan error, 1)
	go func() { waited <- two.wait(t.Context()) }()
	other.acquire(50)
	require.ErrorIs(t, other.wait(ended), context.Canceled, "half of all is held")
	other.close()
	one.release(20)
	require.NoError(t, <-waited)
	one.close()
	one.release(40)
	one.acquire(7)
	used, conns := b.usage()
	require.Zero(t, used)
	require.Zero(t, conns)
}

// TestT4AFrameIsAdmittedOrRefused is the bound on what arrives: the other half of the limit is for
// frames that were being received when the first half was taken.
func TestT4AFrameIsAdmittedOrRefused(t *testing.T) {
	const mib = 1 << 20
	b := newStreamMemory(16*mib, prometheus.NewGauge(prometheus.GaugeOpts{Name: "queuebox_x", Help: "Test gauge."}))
	one, two, other := b.open("a"), b.open("a"), b.open("b")
	require.NoError(t, one.admit(3*mib))
	require.NoError(t, two.admit(3*mib))
	require.NoError(t, two.admit(2*mib), "it came when there was no room, and fits into the other half")
	require.Error(t, two.admit(smallRequest+1), "half of all is for one connection")
	require.NoError(t, two.admit(smallRequest), "as much may wait to be read anyway")
	two.release(smallRequest)
	require.NoError(t, other.admit(8*mib))
	require.Error(t, b.open("c").admit(smallRequest+1))
	used, _ := b.usage()
	require.EqualValues(t, 16*mib, used, "what was refused is not held")
	one.close()
	two.close()
	other.close()
	require.NoError(t, b.open("d").admit(20*mib), "where there is room any frame is admitted")
}
