package report

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
)

// window returns the results of a one-second measurement that completed the given number of
// messages.
func window(round int, messages int64) Window {
	return Window{
		Round: round,
		Result: drive.Result{Messages: messages, Seconds: 1, Steps: map[string]drive.Percentiles{
			"complete": {Count: 1, P50: 2, P95: 3, P99: 4},
		}},
		ClientCPU: 0.5, ServerCPU: 0.25, DatabaseCPU: 0.25, Statements: float64(messages) / 10, WAL: float64(messages) * 700,
	}
}

func sample() *Report {
	return &Report{Measures: []Measure{{
		Name: "throughput", Title: "Whole cycles <100> bytes", Taken: time.Date(2030, 1, 2, 3, 4, 0, 0, time.UTC), Revision: "abc",
		Machine: "2 cores", Postgres: "15", Window: 3, Rounds: 3, Payload: 100, Backlog: 1000,
		Contenders: []Contender{
			{Name: "queuebox", Title: "QueueBox batch 1000", Version: "v", Settings: "s", Windows: []Window{window(1, 4000), window(2, 9000), window(3, 5000)}},
			{Name: "river", Title: "River", Windows: []Window{window(1, 1000), window(2, 1800), window(3, 1000)}},
			{Name: "pg-boss", Title: "pg-boss", Skipped: "npm is\nnot installed"},
		},
	}}}
}

func TestMedian(t *testing.T) {
	require.InDelta(t, 2, median([]float64{3, 1, 2}), 0)
	require.InDelta(t, 2.5, median([]float64{4, 1, 2, 3}), 0)
	require.InDelta(t, 7, median([]float64{7}), 0)
}

// Each ratio must compare two results from the same round, so that changes in machine speed cancel
// out. In the sample report, the machine is faster in the second round.
func TestReport_RatiosArePerRound(t *testing.T) {
	m := sample().Measure("throughput")
	r, ok := Compare(m.Contender("queuebox"), m.Contender("river"), Rate)
	require.True(t, ok)
	require.Equal(t, Ratio{Median: 5, Min: 4, Max: 5, Rounds: 3}, r)
	require.Equal(t, "5.00 (4.00–5.00)", r.String())

	_, ok = Compare(m.Contender("queuebox"), &m.Contenders[2], Rate)
	require.False(t, ok, "a contender that was skipped has no ratio")
	other := &Contender{Windows: []Window{window(7, 1000)}}
	_, ok = Compare(m.Contender("queuebox"), other, Rate)
	require.False(t, ok, "windows of different rounds are not compared")
}

func TestReport_PerMessageFigures(t *testing.T) {
	w := window(1, 1000)
	require.InDelta(t, 500, ClientCPU(&w), 1e-9)
	require.InDelta(t, 1000, AllCPU(&w), 1e-9)
	require.InDelta(t, 0.1, Statements(&w), 1e-9)
	require.InDelta(t, 700, WAL(&w), 1e-9)
	require.InDelta(t, 3, Percentile("complete", 95)(&w), 0)
	require.InDelta(t, unknown, Percentile("claim", 95)(&w), 0)
	w.ServerCPU = -1
	require.InDelta(t, unknown, ServerCPU(&w), 0, "an unavailable value must not become zero")
	require.InDelta(t, unknown, AllCPU(&w), 0)
	c := Contender{Windows: []Window{w}}
	_, ok := c.Median(ServerCPU)
	require.False(t, ok)
}

func TestNumber(t *testing.T) {
	for want, v := range map[string]float64{"0.04": 0.041, "1.50": 1.5, "12.3": 12.34, "123": 123.4, "1,234": 1234, "12,345,678": 12345678} {
		require.Equal(t, want, Number(v, 2))
	}
}

func TestReport_SaveAndLoad(t *testing.T) {
	path := filepath.Join(t.TempDir(), "r.json")
	empty, err := Load(path)
	require.NoError(t, err)
	require.Empty(t, empty.Measures)

	r := sample()
	require.NoError(t, r.Save(path))
	again, err := Load(path)
	require.NoError(t, err)
	require.Equal(t, r, again)

	order := []string{"throughput", "ordering", "production"}
	r.Put(Measure{Name: "production"}, order)
	r.Put(Measure{Name: "ordering"}, order)
	r.Put(Measure{Name: "throughput", Title: "newer"}, order)
	require.Len(t, r.Measures, 3)
	require.Equal(t, "newer", r.Measures[0].Title, "a run replaces its measures")
	require.Equal(t, "production", r.Measures[2].Name)

	require.NoError(t, os.WriteFile(path, []byte("{"), 0o600))
	_, err = Load(path)
	require.ErrorContains(t, err, path)
}

func TestTable(t *testing.T) {
	var s strings.Builder
	require.NoError(t, sample().Table(&s))
	for _, want := range []string{"Whole cycles", "QueueBox batch 1000", "5,000", "SKIPPED: npm is not installed", "5.00 (4.00–5.00)", "revision abc"} {
		require.Contains(t, s.String(), want)
	}
}

func TestReport_ChartShowsTheBestContenderFirst(t *testing.T) {
	r := &Report{Measures: []Measure{{Name: "transactions", Contenders: []Contender{
		{Name: "queuebox", Title: "QueueBox", Windows: []Window{window(1, 1000)}},
		{Name: "river", Title: "River <1>", Windows: []Window{window(1, 2000)}},
	}}}}
	r.Measures[0].Contenders[1].Windows[0].WAL *= 2
	dir := t.TempDir()
	require.NoError(t, r.Save(filepath.Join(dir, "peers.json")))
	text, err := os.ReadFile(filepath.Join(dir, "peers.svg"))
	require.NoError(t, err)

	var chart struct {
		Panels []struct {
			Texts []string `xml:"text"`
		} `xml:"g"`
	}
	require.NoError(t, xml.Unmarshal(text, &chart))
	require.Len(t, chart.Panels, 2, "measures without results have no panel")
	require.Equal(t, []string{"River <1>", "2,000", "QueueBox", "1,000"}, chart.Panels[0].Texts[2:])
	require.Equal(t, []string{"QueueBox", "700", "River <1>", "1,400"}, chart.Panels[1].Texts[2:])
}
