package observe

import (
	"context"
	"errors"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

func open(t *testing.T) (storage.Store, *faults.Store, *prometheus.Registry) {
	t.Helper()
	inner, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "queuebox.db")})
	require.NoError(t, err)
	faulty := faults.Wrap(inner)
	reg := prometheus.NewRegistry()
	hook, err := New(faulty, reg)
	require.NoError(t, err)
	s := intercept.Wrap(faulty, hook)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s, faulty, reg
}

// count returns the number of failures recorded with the given labels.
func count(t *testing.T, reg *prometheus.Registry, method, result string) uint64 {
	t.Helper()
	families, err := reg.Gather()
	require.NoError(t, err)
	for _, m := range families[0].GetMetric() {
		if m.GetLabel()[0].GetValue() == method && m.GetLabel()[1].GetValue() == result {
			return uint64(m.GetCounter().GetValue())
		}
	}
	t.Fatalf("no series for %s, %s", method, result)
	return 0
}

func TestResultLabels(t *testing.T) {
	s, faulty, reg := open(t)
	require.Zero(t, count(t, reg, "Now", "error"), "series begin at zero")
	_, err := s.Now(t.Context())
	require.NoError(t, err)
	require.Zero(t, count(t, reg, "Now", "error"))
	_, err = s.GetQueue(t.Context(), "none")
	require.ErrorIs(t, err, storage.ErrQueueNotFound)
	require.Zero(t, count(t, reg, "GetQueue", "error"), "an expected error is not a failure")
	for result, fault := range map[string]faults.Fault{
		"unavailable": {Refuse: true, Times: 1},
		"unknown":     {DropRequest: true, Times: 1},
		"error":       {Err: errors.New("a defect"), Times: 1},
	} {
		faulty.Inject(faults.Settle, fault)
		_, err = s.Settle(t.Context(), storage.SettleParams{})
		require.Error(t, err)
		require.EqualValues(t, 1, count(t, reg, "Settle", result))
	}
}

func TestObserve_EveryMethodIsMeasured(t *testing.T) {
	s, faulty, reg := open(t)
	faulty.Inject(faults.Any, faults.Fault{Refuse: true})
	v := reflect.ValueOf(s)
	measured := 0
	for i := range v.NumMethod() {
		name := v.Type().Method(i).Name
		if name == "Capabilities" || name == "Close" || name == "Listen" || name == "TransactionSQL" {
			continue
		}
		args := make([]reflect.Value, v.Method(i).Type().NumIn())
		for k := range args {
			args[k] = reflect.Zero(v.Method(i).Type().In(k))
		}
		args[0] = reflect.ValueOf(context.WithoutCancel(t.Context()))
		if name == "QueueStats" {
			args[2] = reflect.ValueOf(storage.CountOptions{Completed: true})
		}
		out := v.Method(i).Call(args)
		err, _ := reflect.TypeAssert[error](out[len(out)-1])
		require.ErrorIs(t, err, storage.ErrUnavailable, name)
		require.EqualValues(t, 1, count(t, reg, name, "unavailable"), name)
		measured++
	}
	_, err := s.QueueStats(t.Context(), 1, storage.CountOptions{})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.EqualValues(t, 1, count(t, reg, "LiveStats", "unavailable"))
	measured++

	families, err := reg.Gather()
	require.NoError(t, err)
	require.Len(t, families[0].GetMetric(), 3*measured, "one counter for each method and result")
	require.Len(t, families[1].GetMetric(), measured, "one histogram for each method")
	for _, m := range families[1].GetMetric() {
		require.EqualValues(t, 1, m.GetHistogram().GetSampleCount(), m.GetLabel())
	}
}
