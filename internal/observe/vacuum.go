package observe

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/storage"
)

// vacuum collects the store's vacuum statistics at scrape time.
type vacuum struct {
	store                                       storage.Vacuumer // nil if the backend does not vacuum
	total, seconds, last, allowed, dead, oldest *prometheus.Desc
}

func newVacuum(store storage.Store) *vacuum {
	v := &vacuum{
		total: prometheus.NewDesc("queuebox_vacuums_total",
			"`VACUUM` commands run by this replica: `done` (removed most obsolete row versions), `ineffective` (left "+
				"most of them; look for an old snapshot), `timed_out` or `failed`. The log has the cause of the last two.", []string{"result"}, nil),
		seconds: prometheus.NewDesc("queuebox_vacuum_seconds_total",
			"Total time that this replica has spent running `VACUUM`.", nil, nil),
		last: prometheus.NewDesc("queuebox_vacuum_last_timestamp_seconds",
			"Unix time of this replica's last successful vacuum, or 0 if there has been none.", nil, nil),
		allowed: prometheus.NewDesc("queuebox_vacuum_tables",
			"Tables that the server's role may vacuum. At 0, only autovacuum runs.", nil, nil),
		dead: prometheus.NewDesc("queuebox_vacuum_dead_rows",
			"Obsolete row versions in the tables that the server may vacuum. Steady growth suggests an old snapshot.", nil, nil),
		oldest: prometheus.NewDesc("queuebox_vacuum_oldest_snapshot_seconds",
			"Age of the transaction with the oldest snapshot. It is 0 if there is none or its age is unknown, as for a "+
				"replication slot or a session that the role cannot see.", nil, nil),
	}
	v.store, _ = store.(storage.Vacuumer)
	return v
}

// Describe implements prometheus.Collector.
func (v *vacuum) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{v.total, v.seconds, v.last, v.allowed, v.dead, v.oldest} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (v *vacuum) Collect(ch chan<- prometheus.Metric) {
	var st storage.VacuumStats
	if v.store != nil {
		st = v.store.Vacuums()
	}
	for result, n := range map[string]int64{"done": st.Done, "ineffective": st.Ineffective, "timed_out": st.TimedOut, "failed": st.Failed} {
		ch <- prometheus.MustNewConstMetric(v.total, prometheus.CounterValue, float64(n), result)
	}
	ch <- prometheus.MustNewConstMetric(v.seconds, prometheus.CounterValue, st.Duration.Seconds())
	last := 0.0
	if !st.Last.IsZero() {
		last = float64(st.Last.UnixMilli()) / 1000
	}
	ch <- prometheus.MustNewConstMetric(v.last, prometheus.GaugeValue, last)
	ch <- prometheus.MustNewConstMetric(v.allowed, prometheus.GaugeValue, float64(st.Tables))
	ch <- prometheus.MustNewConstMetric(v.dead, prometheus.GaugeValue, float64(st.Dead))
	ch <- prometheus.MustNewConstMetric(v.oldest, prometheus.GaugeValue, st.OldestSnapshot.Seconds())
}
