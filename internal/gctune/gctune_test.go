package gctune

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPercentFor(t *testing.T) {
	const mib = 1 << 20
	require.Equal(t, 1200, percentFor(4*mib, 48*mib))
	require.Equal(t, 200, percentFor(32*mib, 64*mib))
	require.Equal(t, 100, percentFor(64*mib, 64*mib))
	require.Equal(t, minPercent, percentFor(2000*mib, 64*mib), "a large heap must use the minimum percentage")
	require.Equal(t, maxPercent, percentFor(0, 64*mib))
}

func TestGOGCDisablesTuning(t *testing.T) {
	t.Setenv("GOGC", "75")
	require.False(t, Tune(Headroom))
}

func TestGctune_PercentTracksLiveHeap(t *testing.T) {
	t.Setenv("GOGC", "")
	before := debug.SetGCPercent(100)
	t.Cleanup(func() { debug.SetGCPercent(before) })
	require.True(t, Tune(Headroom))
	// Finalizers run asynchronously, so collect repeatedly until the percentage satisfies ok.
	collect := func(ok func(percent int) bool) {
		require.Eventually(t, func() bool {
			runtime.GC()
			return ok(percentNow())
		}, 20e9, 1e6)
	}
	collect(func(percent int) bool { return percent > 400 })
	held := make([]byte, 4*Headroom)
	collect(func(percent int) bool { return percent == minPercent })
	runtime.KeepAlive(held)
	held = nil
	collect(func(percent int) bool { return percent > 400 })
	_ = held
}

// percentNow returns the current GC percentage.
func percentNow() int {
	s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(s)
	return int(s[0].Value.Uint64())
}
