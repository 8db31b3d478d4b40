package report

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// steadyRun returns a 40-minute run with a sample every 150 seconds. Each figure is the sample's number.
func steadyRun(name string) *SteadyRun {
	run := &SteadyRun{
		Name: name, Rate: 70, PeakRate: 100, Duration: 2400, Retention: 600, SnapshotAt: 1200, SnapshotFor: 300,
		Peak: &Measure{Contenders: []Contender{{Title: name}}},
	}
	for n := 1.0; n <= 16; n++ {
		run.Samples = append(run.Samples, Sample{At: 150 * n, Rate: 2 * n, P99: n, Backlog: int64(n), Failed: 1, Tables: n, Indexes: n, Client: n})
	}
	return run
}

func TestSteady_SummaryByPhase(t *testing.T) {
	run := steadyRun("river")
	run.Samples[5].P99 = 0
	var out strings.Builder
	require.NoError(t, (&Steady{Runs: []*SteadyRun{run}}).Summary(&out))
	var rows []string
	for line := range strings.Lines(strings.TrimSpace(out.String())) {
		rows = append(rows, strings.Join(strings.Fields(line), " "))
	}
	require.Equal(t, "river: 70 messages/s, 70% of its peak of 100", rows[0])
	require.Equal(t, []string{
		"before retention 10m0s 5 2.5 4.0 4 4 4 4 0 4",
		"steady 20m0s 13 7.5 +Inf 8 4 8 8 0 8",
		"snapshot 25m0s 19 9.5 10.0 10 2 10 10 0 10",
		"recovery 30m0s 23 11.5 12.0 12 2 12 12 0 12",
		"steady again 40m0s 29 14.5 16.0 16 4 16 16 0 16",
	}, rows[2:])
}

func TestSteady_RunReplacesOnlyItsOwnSystem(t *testing.T) {
	dir := t.TempDir()
	path, again := filepath.Join(dir, "steady.json"), steadyRun("queuebox")
	again.Samples = again.Samples[:2]
	for _, run := range []*SteadyRun{steadyRun("queuebox"), steadyRun("river"), again} {
		r, err := LoadSteady(path)
		require.NoError(t, err)
		r.Put(run)
		require.NoError(t, r.Save(path))
	}
	r, err := LoadSteady(path)
	require.NoError(t, err)
	require.Equal(t, []*SteadyRun{again, steadyRun("river")}, r.Runs)

	text, err := os.ReadFile(filepath.Join(dir, "steady.svg"))
	require.NoError(t, err)
	var chart struct {
		Panels []struct {
			Lines []struct{} `xml:"polyline"`
		} `xml:"g"`
	}
	require.NoError(t, xml.Unmarshal(text, &chart))
	var lines []int
	for _, p := range chart.Panels {
		lines = append(lines, len(p.Lines))
	}
	require.Equal(t, []int{4, 2, 4, 2}, lines, "figures that were not measured have no line")
	require.NotContains(t, string(text), "NaN")
}
