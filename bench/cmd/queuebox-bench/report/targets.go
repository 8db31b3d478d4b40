package report

import (
	"fmt"
	"slices"
	"strings"
)

// Evaluation compares a measurement with its target.
type Evaluation struct {
	What, Target, Measured string
	Known, Met             bool
	// Informational is true if the comparison is shown for reference and has no target to meet.
	Informational bool
}

// Status returns the text for the status column.
func (v *Evaluation) Status() string {
	switch {
	case !v.Known:
		return "not measured"
	case v.Informational:
		return "no target"
	case v.Met:
		return "met"
	}
	return "**not met**"
}

// target is a performance goal. It bounds the ratio between the results of the queue configurations
// named a and b.
type target struct {
	what, measure string
	a, b          string
	fa, fb        Figure
	// least is true if bound is a minimum, and false if it is a maximum.
	least   bool
	bound   float64
	stretch float64
}

// Names of the benchmark scenarios, as stored in Measure.Name.
const (
	Production        = "production"
	ProductionLatency = "production-latency"
	Throughput        = "throughput"
	Payload4K         = "payload-4k"
	Ordering          = "ordering"
	Published         = "published"
	LatencyOf         = "latency"
	Alone             = "alone"
)

const (
	batch1000  = "queuebox-batch-1000"
	worker2000 = "queuebox-worker-2000"
	unary256   = "queuebox-unary-256"
	stream     = "queuebox-stream"
	rivers     = "river"
	riverOne   = "river-single"
)

// faster returns a target that requires throughput(a) >= bound * throughput(b).
func faster(what, measure, a, b string, bound, stretch float64) target {
	return target{what: what, measure: measure, a: a, b: b, fa: Rate, fb: Rate, least: true, bound: bound, stretch: stretch}
}

// likeForLike returns a target without a bound. The report shows the ratio
// throughput(a) / throughput(b) for reference only.
func likeForLike(what, a, b string) target {
	return target{what: "– like for like: " + what, measure: Throughput, a: a, b: b, fa: Rate, fb: Rate}
}

// atMost returns a target that requires f(a) <= bound * f(b).
func atMost(what, measure, a, b string, f Figure, bound float64) target {
	return target{what: what, measure: measure, a: a, b: b, fa: f, fb: f, bound: bound}
}

// targets returns the performance targets that compare one queue configuration with another.
func targets() []target {
	all := []target{
		faster("batch 1000, messages/s, against River", Throughput, batch1000, rivers, 4, 5),
		faster("batch 1000 against graphile-worker with localQueue", Throughput, batch1000, "graphile-worker-local", 1.7, 2),
		faster("batch 1000 against raw SQL, read + delete 1000", Throughput, batch1000, "pgmq-delete-1000", 1, 1.2),
		faster("batch 1000 against raw SQL, read + archive 1000", Throughput, batch1000, "pgmq-archive-1000", 1.1, 1.3),
		faster("batch 1000 against NATS JetStream, double ack", Throughput, batch1000, "nats-jetstream", 1.5, 0),
		faster("batch 1000 with messages spread over 10,000 ordering keys, against batch 1000 without keys", Ordering, "queuebox-batch-1000-keyed", batch1000, 0.5, 0),
		faster("8 hot keys, 8 workers, against --no-batching", Ordering, "queuebox-hot-keys", "queuebox-hot-keys-unbatched", 2, 0),
		faster("Go Worker with 2000 handlers, against River; both enqueue in batches of 1000", Throughput, worker2000, rivers, 3, 0),
		faster("Go Worker, 2000 handlers, enqueued in batches of 1000, against River inserting singly", Throughput, worker2000, riverOne, 7, 0),
		likeForLike("Go Worker with 2000 handlers, against River; on both sides, 64 callers enqueue one message per call", "queuebox-worker-2000-single", riverOne),
		faster("Go Worker, 256 handlers, enqueued in batches of 1000, against unary with 256 callers", Throughput, "queuebox-worker-256", unary256, 2.5, 0),
		likeForLike("Go Worker with 256 handlers, against unary; on both sides, 256 callers enqueue one message per call", "queuebox-worker-256-single", unary256),
		faster("unary, 256 callers, against River inserting singly from 64 callers", Throughput, unary256, riverOne, 1, 0),
		likeForLike("unary against River inserting singly, 64 callers each", "queuebox-unary-64", riverOne),
		faster("unary with 256 callers, against raw SQL with one message per statement on 16 connections", Throughput, unary256, "pgmq-delete-1", 5, 0),
		faster("unary, 256 callers, against an echo server", Throughput, unary256, "echo", 0.6, 0),
		atMost("WAL per message, batch 1000, against River", Throughput, batch1000, rivers, WAL, 0.25),
		atMost("WAL per message, Work stream, against River", Throughput, stream, rivers, WAL, 0.25),
		atMost("WAL per message, unary with 256 callers, against River", Throughput, unary256, rivers, WAL, 1.0/3),
	}
	all = slices.Grow(all, 12)
	for _, rate := range []string{"200", "1000"} {
		for _, ours := range []struct{ name, title string }{{"queuebox-worker", "Go Worker"}, {"queuebox-unary", "waiting unary claims"}} {
			for _, p := range []int{50, 99} {
				all = append(all, atMost(
					fmt.Sprintf("enqueue to start, idle queue, %s messages/s, p%d, %s against River", rate, p, ours.title),
					LatencyOf, ours.name+"@"+rate, "river@"+rate, Percentile("enqueue-to-start", p), 1))
			}
			all = append(all, atMost(fmt.Sprintf("CPU at %s messages/s, %s against River", rate, ours.title), LatencyOf, ours.name+"@"+rate, "river@"+rate, AllCPU, 1.0/3))
		}
	}
	return all
}

// productionTargets returns the performance targets for the production workload. Each compares
// QueueBox with the competing queue that has the best result for that metric.
func (r *Report) productionTargets() []target {
	const ours = "queuebox"
	p99 := Percentile("enqueue-to-start", 99)
	all := []target{
		faster("production profile, messages/s, against the best peer", Production, ours, "", 2, 0),
		atMost("production profile, p99 from enqueue to start at equal load, against the best peer", ProductionLatency, ours, "", p99, 1),
	}
	for i := range all {
		t, m := &all[i], r.fullMeasure(all[i].measure)
		if m == nil {
			continue
		}
		var best float64
		var title string
		for j := range m.Contenders {
			c := &m.Contenders[j]
			if v, ok := c.Median(t.fb); ok && c.Name != ours && (t.b == "" || (v > best) == t.least) {
				t.b, best, title = c.Name, v, " ("+c.Title+")"
			}
		}
		t.what += title
	}
	return all
}

// fullMeasure returns the results of the named benchmark scenario, or nil if they are missing or
// came from a --quick smoke test.
func (r *Report) fullMeasure(name string) *Measure {
	if m := r.Measure(name); m != nil && !m.Quick {
		return m
	}
	return nil
}

// Evaluate checks the results against every performance target. A target whose benchmarks did not
// run is reported as not measured. Evaluate returns nil if the report is empty or contains only
// --quick smoke tests.
func (r *Report) Evaluate() []Evaluation {
	if !slices.ContainsFunc(r.Measures, func(m Measure) bool { return !m.Quick }) {
		return nil
	}
	var out []Evaluation
	for _, t := range append(r.productionTargets(), targets()...) {
		out = append(out, t.evaluate(r))
	}
	return append(out, r.statements(), r.alone())
}

func (t *target) evaluate(r *Report) Evaluation {
	word := "at most"
	if t.least {
		word = "at least"
	}
	v := Evaluation{What: t.what, Target: fmt.Sprintf("%s %sx", word, Number(t.bound, 2))}
	if t.bound == 0 {
		v.Target, v.Informational = "–", true
	}
	if t.stretch > 0 {
		v.Target += fmt.Sprintf(" (stretch %sx)", strings.TrimSuffix(Number(t.stretch, 1), ".0"))
	}
	m := r.fullMeasure(t.measure)
	ratio, ok := CompareTwo(m.Contender(t.a), t.fa, m.Contender(t.b), t.fb)
	if !ok {
		v.Measured = "–"
		return v
	}
	v.Known, v.Measured = true, ratio.String()+"x"
	if v.Informational {
		return v
	}
	if t.least {
		v.Met = ratio.Median >= t.bound
	} else {
		v.Met = ratio.Median <= t.bound
	}
	return v
}

// statements checks the number of SQL statements per message against its target, for the benchmark
// with 256 unary callers.
func (r *Report) statements() Evaluation {
	v := Evaluation{What: "statements per message, unary, 256 callers", Target: "at most 0.2", Measured: "–"}
	c := r.fullMeasure(Throughput).Contender(unary256)
	if c == nil {
		return v
	}
	if n, ok := c.Median(Statements); ok {
		v.Known, v.Met, v.Measured = true, n <= 0.2, Number(n, 3)
	}
	return v
}

// alone checks that the median latency of Complete with a single caller is at most 1.2 times a
// baseline. The baseline is the latency of a plain SQL statement plus that of a gRPC echo call.
func (r *Report) alone() Evaluation {
	v := Evaluation{What: "p50 latency of Complete with one caller, against the sum of a raw SQL completion and an echo call", Target: "at most 1.20x", Measured: "–"}
	m := r.fullMeasure(Alone)
	p50 := Percentile("complete", 50)
	ours, bare, echo := m.Contender("queuebox-unary-1"), m.Contender("bare-statement"), m.Contender("echo-1")
	if ours == nil || bare == nil || echo == nil {
		return v
	}
	// Add the two baseline latencies within each round. Store each total in Window.Seconds, so that
	// CompareTwo can read it.
	sum := Contender{}
	for i := range bare.Windows {
		for j := range echo.Windows {
			if bare.Windows[i].Round == echo.Windows[j].Round {
				w := bare.Windows[i]
				total := p50(&w) + p50(&echo.Windows[j])
				w.Seconds, w.Messages = total, 1
				sum.Windows = append(sum.Windows, w)
			}
		}
	}
	ratio, ok := CompareTwo(ours, p50, &sum, func(w *Window) float64 { return w.Seconds })
	if ok {
		v.Known, v.Met, v.Measured = true, ratio.Median <= 1.2, ratio.String()+"x"
	}
	return v
}
