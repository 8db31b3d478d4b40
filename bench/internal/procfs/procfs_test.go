package procfs

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestParseStat(t *testing.T) {
	got, err := parseStat("42 (a (b) c) S 7 42 42 0 -1 4194560 100 200 0 0 100 20 3 4 20 0 1 0 1000 0 0")
	require.NoError(t, err)
	require.Equal(t, times{parent: 7, used: 1270 * time.Millisecond}, got)
	for _, bad := range []string{"", "42 (a) S 7", "42 (a) S x 42 42 0 -1 4194560 100 200 0 0 100 20 3 4 20"} {
		_, err := parseStat(bad)
		require.Error(t, err, bad)
	}
}

func TestProcfs_BusyIsAllButIdle(t *testing.T) {
	got, err := busy("cpu  1 2 3 1000 2000 4 5 6 7 8\ncpu0 9 9 9 9 9 9 9 9 9 9\n")
	require.NoError(t, err)
	require.Equal(t, 210*time.Millisecond, got)
	for _, bad := range []string{"", "cpu 1 2 3", "cpu 1 x 3 4 5 6 7 8 9"} {
		_, err := busy(bad)
		require.Error(t, err, bad)
	}
}

func TestDescends(t *testing.T) {
	all := map[int]times{10: {parent: 1}, 11: {parent: 10}, 12: {parent: 11}, 20: {parent: 1}, 30: {parent: 31}, 31: {parent: 30}}
	require.True(t, descends(all, 12, 10))
	require.True(t, descends(all, 10, 10))
	require.False(t, descends(all, 20, 10))
	require.False(t, descends(all, 30, 10), "a cycle must terminate")
}

func TestProcfs_CPUOfThisProcess(t *testing.T) {
	if _, err := os.Stat("/proc/self/stat"); err != nil {
		need.Missing(t, "linux", "CPU time is read from /proc")
	}
	before, err := CPU(os.Getpid())
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		now, err := CPU(os.Getpid())
		return err == nil && now > before
	}, 30*time.Second, time.Millisecond, "polling must consume CPU time")
	used, err := CPU(0)
	require.NoError(t, err)
	require.Zero(t, used, "pid 0 has no CPU time")
	_, err = CPU(1 << 30)
	require.Error(t, err)
}
