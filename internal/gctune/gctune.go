// Package gctune reduces garbage collection frequency for a process with a small live heap and a
// high allocation rate. With the default GOGC, a 5 MiB heap that allocates 200 MiB/s is collected
// 40 times a second.
//
// A larger fixed GOGC would waste gigabytes once the heap grows. Instead, [Tune] adjusts GOGC after
// each collection so that the process can allocate a fixed number of bytes, called the headroom,
// before the next collection. GOGC never drops below 33, so a large heap can still grow by a third
// between collections, even if that exceeds the headroom.
package gctune

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// Headroom is the number of bytes that queuebox-server may allocate between collections.
const Headroom = 48 << 20

// Bounds on the GC percentage (GOGC). minPercent keeps a large heap from being collected too often.
// maxPercent keeps a tiny heap from growing past Headroom: the runtime does not start a collection
// until the heap reaches 4 MiB * GOGC/100, which equals Headroom at maxPercent.
const (
	minPercent = 33
	maxPercent = 1200
)

// Tune keeps adjusting the GC percentage so that the process can allocate about headroom bytes
// between collections. If the GOGC environment variable is set, Tune does nothing and returns
// false. GOMEMLIMIT still applies.
func Tune(headroom uint64) bool {
	if os.Getenv("GOGC") != "" {
		return false
	}
	t := &tuner{headroom: headroom, live: []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}}
	t.set()
	t.watch()
	return true
}

// tuner updates the GC percentage after each collection.
type tuner struct {
	headroom uint64
	percent  int
	live     []metrics.Sample
}

// cycle is a dummy object whose finalizer runs the tuner after a garbage collection. The finalizer
// allocates another such object, so the tuner also runs after the next collection.
type cycle struct{ t *tuner }

func (t *tuner) watch() {
	runtime.SetFinalizer(&cycle{t}, func(c *cycle) {
		c.t.set()
		c.t.watch()
	})
}

func (t *tuner) set() {
	metrics.Read(t.live)
	// The runtime applies the percentage to the live heap plus the goroutine stacks.
	percent := percentFor(t.live[0].Value.Uint64()+t.live[1].Value.Uint64(), t.headroom)
	// SetGCPercent stops the world, so skip small changes.
	if diff := percent - t.percent; diff > t.percent/8 || -diff > t.percent/8 {
		t.percent = percent
		debug.SetGCPercent(percent)
	}
}

// percentFor returns the GC percentage that lets the live heap grow by headroom bytes before the
// next collection. The result is clamped between minPercent and maxPercent.
func percentFor(live, headroom uint64) int {
	return int(min(max(headroom*100/max(live, 1), minPercent), maxPercent))
}
