package server

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

type vacuumingStore struct{ storage.Store }

func (vacuumingStore) Vacuums() storage.VacuumStats { return storage.VacuumStats{Tables: 7} }

// A wrapper between the server and the broker would hide the store's optional Vacuumer interface.
func TestVacuum_StatisticsReachTheMetrics(t *testing.T) {
	store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db")})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	cfg, registry := DefaultConfig(), prometheus.NewRegistry()
	cfg.Store, cfg.Registry = vacuumingStore{store}, registry
	s, err := New(cfg)
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	defer func() {
		stop()
		require.NoError(t, s.Run(ctx))
	}()

	families, err := registry.Gather()
	require.NoError(t, err)
	values := map[string]float64{}
	for _, f := range families {
		values[f.GetName()] = f.GetMetric()[0].GetGauge().GetValue()
	}
	require.InDelta(t, 7, values["queuebox_vacuum_tables"], 0)
}
