package report

import (
	"cmp"
	"fmt"
	"strings"
)

const (
	// flatGrowth is the limit for a worker's memory growth, in bytes per message. A leak of even
	// one small object per message reaches this limit.
	flatGrowth = 16
	// flatMessages is the minimum number of messages that a worker must handle for its memory
	// growth to be evaluated. In a shorter run, start-up allocations could be mistaken for a leak.
	flatMessages = 500_000
)

// SDKTables renders the results of the SDK benchmark and its targets as Markdown. For each worker,
// Windows[0] is the warm-up, which provides the initial memory figures but does not count toward
// throughput or CPU time.
func SDKTables(workers []Contender) string {
	var out strings.Builder
	out.WriteString("| Worker | Messages/s | CPU µs per message, worker / server / database | Resident MiB, after warm-up / at end | Live heap MiB, after warm-up / at end |\n|---|--:|--:|--:|--:|\n")
	var m Measure
	var throughput, memory []Evaluation
	for _, c := range workers {
		first, last := c.Windows[0], c.Windows[len(c.Windows)-1]
		c.Windows = c.Windows[1:]
		m.Contenders = append(m.Contenders, c)
		fmt.Fprintf(&out, "| %s | %s | %s / %s / %s | %s | %s |\n", c.Name, figure(Rate, 0)(&c),
			figure(ClientCPU, 1)(&c), figure(ServerCPU, 1)(&c), figure(DatabaseCPU, 1)(&c),
			mebibytes(first.Resident, last.Resident), mebibytes(first.Heap, last.Heap))
		if messages := float64(last.Messages) * float64(len(c.Windows)); messages >= flatMessages && c.Name != "pg-boss" {
			growth := (cmp.Or(last.Heap, last.Resident) - cmp.Or(first.Heap, first.Resident)) / messages
			memory = append(memory, Evaluation{
				What: c.Name + " memory growth, bytes per message", Target: fmt.Sprint("below ", flatGrowth),
				Measured: fmt.Sprintf("%.1f", growth), Known: true, Met: growth < flatGrowth,
			})
		}
	}
	compare := func(a, b string, bound float64) {
		t := faster(a+" throughput against "+b, m.Name, a, b, bound, 0)
		throughput = append(throughput, t.evaluate(&Report{Measures: []Measure{m}}))
	}
	compare("typescript", "pg-boss", 1)
	compare("java", "go", 0.5)
	compare("python", "go", 0.15)
	compare("python-asyncio", "go", 0.15)
	out.WriteString("\n| Comparison | Target | Measured | Status |\n|---|---|---|---|\n")
	for _, v := range append(throughput, memory...) {
		fmt.Fprintf(&out, "| %s | %s | %s | %s |\n", v.What, v.Target, v.Measured, v.Status())
	}
	return out.String()
}

func mebibytes(first, last float64) string {
	if last == 0 {
		return "–"
	}
	return Number(first/(1<<20), 1) + " / " + Number(last/(1<<20), 1)
}
