package replicatest

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/catalog/counts"
)

// Count returns the value of a counter or gauge.
func Count(c prometheus.Collector) int {
	reg := prometheus.NewRegistry()
	reg.MustRegister(c)
	families, _ := reg.Gather()
	m := families[0].GetMetric()[0]
	return int(m.GetCounter().GetValue() + m.GetGauge().GetValue())
}

// Scrape returns the broker's metrics. A key is a metric name without "queuebox_", followed by its
// label values. A histogram has the keys "... count" and "... sum".
func (h *Replica) Scrape() map[string]float64 {
	h.T.Helper()
	families, err := h.Options.Registry.(prometheus.Gatherer).Gather()
	require.NoError(h.T, err)
	values := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			parts := append(make([]string, 0, 3), strings.TrimPrefix(f.GetName(), "queuebox_"))
			for _, l := range m.GetLabel() {
				parts = append(parts, l.GetValue())
			}
			key := strings.Join(parts, " ")
			hist := m.GetHistogram()
			if hist != nil {
				values[key+" count"] = float64(hist.GetSampleCount())
				values[key+" sum"] = hist.GetSampleSum()
			} else {
				values[key] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return values
}

// ScrapeFor scrapes every 10 seconds for the duration d and returns the last result.
func (h *Replica) ScrapeFor(d time.Duration) (last map[string]float64) {
	h.T.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(10 * time.Second)
		began := time.Now()
		last = h.Scrape()
		require.LessOrEqual(h.T, time.Since(began), counts.SurveyWait)
	}
	return last
}
