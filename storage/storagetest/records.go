package storagetest

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/storage"
)

// recordTests covers storage.Records, which holds worker reports and stored schedules.
// The tests share a database, so each uses its name as the kind.
func recordTests() []testCase {
	return []testCase{
		{name: "overwrite", clocks: settable, run: overwriteRecords},
		{name: "compare_and_set", clocks: settable, run: compareAndSetRecords},
		{name: "ranges", clocks: settable, run: recordRanges},
	}
}

func (e *env) putRecord(t *testing.T, name, body string, ifVersion int64) error {
	t.Helper()
	return e.store.PutRecord(t.Context(), storage.PutRecordParams{Kind: t.Name(), Name: name, Body: []byte(body), IfVersion: ifVersion})
}

// record returns the zero Record if there is none with the name.
func (e *env) record(t *testing.T, name string) storage.Record {
	t.Helper()
	found, err := e.replica.GetRecords(t.Context(), t.Name(), []string{name, "missing"})
	require.NoError(t, err)
	require.LessOrEqual(t, len(found), 1)
	return append(found, storage.Record{})[0]
}

// raceRecords writes the record "a" from two replicas at once, and counts the successes.
func (e *env) raceRecords(t *testing.T, ifVersion int64) int {
	t.Helper()
	var (
		g   errgroup.Group
		won atomic.Int32
	)
	for _, s := range []storage.Store{e.store, e.replica} {
		g.Go(func() error {
			err := s.PutRecord(t.Context(), storage.PutRecordParams{Kind: t.Name(), Name: "a", Body: []byte("raced"), IfVersion: ifVersion})
			if err == nil {
				won.Add(1)
			} else if !errors.Is(err, storage.ErrVersionMismatch) {
				return err
			}
			return nil
		})
	}
	require.NoError(t, g.Wait())
	return int(won.Load())
}

func overwriteRecords(t *testing.T, e *env) {
	require.Equal(t, 2, e.raceRecords(t, storage.AnyVersion))
	require.NoError(t, e.putRecord(t, "b", "old", storage.AnyVersion))
	e.advance(t, time.Second)
	large := bytes.Repeat([]byte{0xff, 'x'}, 1<<19)
	require.NoError(t, e.putRecord(t, "b", string(large), storage.AnyVersion))
	a, b := e.record(t, "a"), e.record(t, "b")
	require.Equal(t, large, b.Body)
	require.Equal(t, []time.Duration{time.Second, 0, time.Second}, []time.Duration{a.Age, b.Age, b.WriteTime.Sub(a.WriteTime)})

	for since, want := range map[time.Time]map[string]int64{
		{}: {"a": a.Version, "b": b.Version}, b.WriteTime: {"b": b.Version}, b.WriteTime.Add(time.Second): {},
	} {
		got, err := e.replica.RecordVersions(t.Context(), t.Name(), since)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for range 2 {
		require.NoError(t, e.putRecord(t, "a", "", storage.AnyVersion))
		require.Zero(t, e.record(t, "a"))
	}
}

func compareAndSetRecords(t *testing.T, e *env) {
	require.ErrorIs(t, e.putRecord(t, "a", "x", 1), storage.ErrVersionMismatch)
	require.Equal(t, 1, e.raceRecords(t, 0))
	first := e.record(t, "a")
	require.Equal(t, 1, e.raceRecords(t, first.Version))
	second := e.record(t, "a")
	for _, body := range []string{"stale", ""} {
		for _, version := range []int64{0, first.Version} {
			require.ErrorIs(t, e.putRecord(t, "a", body, version), storage.ErrVersionMismatch)
		}
	}
	require.Equal(t, second, e.record(t, "a"))

	require.NoError(t, e.putRecord(t, "a", "", second.Version))
	require.NoError(t, e.putRecord(t, "a", "again", 0))
	require.NotContains(t, []int64{0, first.Version, second.Version}, e.record(t, "a").Version)
}

func recordRanges(t *testing.T, e *env) {
	names := []string{"A", "a", "a ", "a/\"", "a/é", "a/\U0010FFFF", "a0", "~"}
	for _, name := range slices.Backward(names) {
		require.NoError(t, e.putRecord(t, name, name, 0))
		require.Equal(t, name, string(e.record(t, name).Body))
	}
	require.NoError(t, e.store.PutRecord(t.Context(), storage.PutRecordParams{Kind: t.Name() + "2", Name: "b", Body: []byte("other")}))
	require.Zero(t, e.record(t, "b"))
	versions, err := e.replica.RecordVersions(t.Context(), t.Name(), time.Time{})
	require.NoError(t, err)
	require.Equal(t, names, slices.Sorted(maps.Keys(versions)))

	for r, want := range map[storage.RecordRange][]string{{Kind: t.Name()}: names, {Kind: t.Name(), After: "a/", Before: "a0"}: names[3:6]} {
		n, err := e.replica.CountRecords(t.Context(), r)
		require.NoError(t, err)
		require.EqualValues(t, len(want), n)
		for chunk := range slices.Chunk(want, 2) {
			page, err := e.replica.ListRecords(t.Context(), r, 2)
			require.NoError(t, err)
			require.Len(t, page, len(chunk))
			for i, record := range page {
				require.Equal(t, chunk[i], record.Name)
				r.After = record.Name
			}
		}
	}
}
