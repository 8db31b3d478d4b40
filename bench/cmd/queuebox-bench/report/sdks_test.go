package report

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
)

func TestSDKTables(t *testing.T) {
	const mib = 1 << 20
	// Every worker has a slow warm-up and gains 50 MiB of resident memory.
	worker := func(name string, seconds, firstHeap, lastHeap float64) Contender {
		return Contender{Name: name, Windows: []Window{
			{Result: drive.Result{Messages: 500_000, Seconds: 1000}, Resident: 50 * mib, Heap: firstHeap * mib},
			{Round: 1, Result: drive.Result{Messages: 500_000, Seconds: seconds}, ClientCPU: 5, ServerCPU: 6, DatabaseCPU: 7, Resident: 100 * mib, Heap: lastHeap * mib},
		}}
	}
	tables := SDKTables([]Contender{worker("go", 10, 2, 2), worker("java", 25, 10, 20), worker("python", 50, 0, 0)})
	for _, row := range []string{
		"| go | 50,000 | 10.0 / 12.0 / 14.0 | 50.0 / 100 | 2.0 / 2.0 |",
		"| java throughput against go | at least 0.50x | 0.40x | **not met** |",
		"| python throughput against go | at least 0.15x | 0.20x | met |",
		"| typescript throughput against pg-boss | at least 1.00x | – | not measured |",
		"| go memory growth, bytes per message | below 16 | 0.0 | met |",
		"| java memory growth, bytes per message | below 16 | 21.0 | **not met** |",
		"| python memory growth, bytes per message | below 16 | 104.9 | **not met** |",
	} {
		require.Contains(t, tables, row)
	}
}
