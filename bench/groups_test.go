package bench

import (
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
)

// openGrouped returns a PostgreSQL database and a client that spreads its messages over the given
// number of groups in turn, each limited to inFlight messages. With no groups, it uses none.
func openGrouped(b *testing.B, groups int64, inFlight int32) (*e2e.Database, storeCycler) {
	b.Helper()
	db := open(b, e2e.EnginePostgres)
	c := openStore(b, db, storage.GroupLimit{MaxInFlight: inFlight})
	if groups > 0 {
		var next atomic.Int64
		c.group = func() string { return strconv.FormatInt(next.Add(1)%groups, 10) }
	}
	return db, c
}

// fill enqueues n messages, which must be a multiple of 1,000.
func (s storeCycler) fill(b *testing.B, n int) {
	b.Helper()
	for range n / 1000 {
		require.NoError(b, s.enqueue(b.Context(), 1000))
	}
}

// claimOne claims a message that must be ready.
func (s storeCycler) claimOne(b *testing.B) storeBatch {
	b.Helper()
	got, err := s.claim(b.Context(), 1)
	require.NoError(b, err)
	require.Equal(b, 1, got.size())
	return got.(storeBatch)
}

// BenchmarkGroupedCycle compares batches of 100 over 1,000 groups with ungrouped batches.
func BenchmarkGroupedCycle(b *testing.B) {
	for groups, inFlight := range map[int64]int32{0: 0, 1000: 8} {
		b.Run(fmt.Sprintf("groups=%d", groups), func(b *testing.B) {
			db, c := openGrouped(b, groups, inFlight)
			run(b, db, func(int) cycler { return c }, 100, 8)
		})
	}
}

// BenchmarkGroupedClaim reports the median time of a claim with ten messages in each group, of
// which one is admitted.
func BenchmarkGroupedClaim(b *testing.B) {
	for _, messages := range []int{1000, 1_000_000} {
		b.Run(fmt.Sprintf("messages=%d", messages), func(b *testing.B) {
			_, c := openGrouped(b, int64(messages/10), 1)
			c.fill(b, messages)
			var claims timings
			for b.Loop() {
				var got storeBatch
				_ = claims.time(func() error { got = c.claimOne(b); return nil })
				require.NoError(b, got.complete(b.Context()))
				require.NoError(b, c.enqueue(b.Context(), 1))
			}
			b.ReportMetric(float64(e2e.Percentile(claims.all, 0.5))/float64(time.Millisecond), "claim-p50-ms")
		})
	}
}

// BenchmarkSecondTenant reports which delivery is the first of a new group, behind another group's
// 100,000 messages, with a limit of 8. It fails if that is not among the next 10.
func BenchmarkSecondTenant(b *testing.B) {
	_, flood := openGrouped(b, 1, 8)
	flood.fill(b, 100_000)
	second, latest := flood, 0
	second.group = func() string { return "second" }
	for b.Loop() {
		require.NoError(b, second.enqueue(b.Context(), 1))
		for n, found := 1, false; !found; n++ {
			require.LessOrEqual(b, n, 10)
			got := flood.claimOne(b)
			require.NoError(b, got.complete(b.Context()))
			if found, latest = got.ms[0].Message.GroupKey == "second", max(latest, n); !found {
				require.NoError(b, flood.enqueue(b.Context(), 1))
			}
		}
	}
	b.ReportMetric(float64(latest), "delivery")
}
