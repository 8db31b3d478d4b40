package drive

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Names of the steps whose latency a Meter records.
const (
	StepEnqueue  = "enqueue"
	StepClaim    = "claim"
	StepComplete = "complete"
	// StepStart is the time from calling enqueue until the handler starts.
	StepStart = "enqueue-to-start"
)

// Meter records completions and latencies between Open and Close.
type Meter struct {
	open     atomic.Bool
	messages atomic.Int64
	begin    time.Time
	seconds  float64

	mu    sync.Mutex
	steps map[string][]time.Duration
}

// Open starts the measurement window.
func (m *Meter) Open() {
	m.mu.Lock()
	m.steps = map[string][]time.Duration{}
	m.mu.Unlock()
	m.begin = time.Now()
	m.open.Store(true)
}

// Close ends the measurement window. It does nothing if the window is not open.
func (m *Meter) Close() {
	if m.open.CompareAndSwap(true, false) {
		m.seconds = time.Since(m.begin).Seconds()
	}
}

// Done records n completed messages.
func (m *Meter) Done(n int) {
	if m.open.Load() {
		m.messages.Add(int64(n))
	}
}

// Took records the duration of a call that began at start.
func (m *Meter) Took(step string, start time.Time) {
	if !m.open.Load() {
		return
	}
	d := time.Since(start)
	m.mu.Lock()
	m.steps[step] = append(m.steps[step], d)
	m.mu.Unlock()
}

// Result returns the measurements. Call it after Close.
func (m *Meter) Result() *Result {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &Result{Messages: m.messages.Load(), Seconds: m.seconds, Steps: map[string]Percentiles{}}
	for step, all := range m.steps {
		r.Steps[step] = percentiles(all)
	}
	return r
}

// Lap returns the measurements since Open or the previous Lap, and discards them.
func (m *Meter) Lap() *Result {
	m.mu.Lock()
	lap := &Meter{steps: m.steps, seconds: time.Since(m.begin).Seconds()}
	lap.messages.Store(m.messages.Swap(0))
	m.steps = map[string][]time.Duration{}
	m.begin = time.Now()
	m.mu.Unlock()
	return lap.Result()
}

func percentiles(all []time.Duration) Percentiles {
	all = slices.Clone(all)
	slices.Sort(all)
	at := func(q float64) float64 {
		if len(all) == 0 {
			return 0
		}
		return float64(all[min(int(q*float64(len(all))), len(all)-1)].Microseconds()) / 1000
	}
	return Percentiles{Count: len(all), P50: at(0.5), P95: at(0.95), P99: at(0.99)}
}
