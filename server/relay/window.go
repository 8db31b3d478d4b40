package relay

import "time"

// stalledAfter is how long messages wait for a full lane that gets no response.
const stalledAfter = time.Second

// window limits a lane's sends in progress, so that an address that hangs cannot hold all of the
// destination's concurrency. Like TCP's window, it starts small, grows with each response and is
// halved by each outage.
type window struct {
	sending, size, maxSize int
	answered               bool
	// progress is when the lane last got a response or left idleness, and responsesThen was
	// gate.responses at that time.
	progress      time.Time
	responsesThen int
	freed         chan struct{}
}

func newWindow(concurrency int) window {
	maxSize := max(1, concurrency*3/4)
	return window{size: min(2, maxSize), maxSize: maxSize, freed: make(chan struct{}, 1)}
}

// hasRoom reports whether t fits into its lane. If not, it returns how long t should wait for room.
// A waiting message holds a slot of the worker, so it does not wait for a lane that has stalled.
func (g *gate) hasRoom(t *turn, now time.Time) (ok bool, wait time.Duration) {
	w := &t.lane.window
	// Under load, the other lanes show that this one has stalled long before stalledAfter.
	overtaken := w.sending > 0 && g.responses-w.responsesThen > 2*g.concurrency
	switch {
	case t.suspect && g.suspects >= max(1, g.concurrency/2):
		return false, 0
	case t.lane == &g.all:
		return true, 0
	case overtaken:
		return w.answered && w.sending < w.size, 0
	case w.sending < w.size:
		return true, 0
	case t.laneFailed:
		return false, 0
	}
	return false, max(0, stalledAfter-now.Sub(w.progress))
}

func (w *window) start(now time.Time, responses int) {
	w.sending++
	if w.sending == 1 {
		w.progress = now
		w.responsesThen = responses
	}
}

func (w *window) finish() {
	w.sending--
	w.wake()
}

func (w *window) wake() {
	select {
	case w.freed <- struct{}{}:
	default:
	}
}

func (w *window) grow(now time.Time, responses int) {
	w.answered = true
	w.progress = now
	w.responsesThen = responses
	if w.sending >= w.size {
		w.size = min(w.size+1, w.maxSize)
	}
}

func (w *window) shrink() { w.size = max(1, w.size/2) }
