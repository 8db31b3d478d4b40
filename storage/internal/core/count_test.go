package core

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// run is n ready messages. From id first on, they come in batches that start period ids apart.
type run struct{ first, n, batch, period int64 }

func flood(first, n int64) run { return run{first, n, n, n} }

// id returns the id of the run's message i.
func (r run) id(i int64) int64 { return r.first + i/r.batch*r.period + i%r.batch }

// backlog is a Counter for runs in order of id. It counts the rows and ids that it reads.
type backlog struct {
	runs        []run
	maxMessages int64
	read        int64
}

func (b *backlog) Page(_ context.Context, part Part, maxPriority int32, limit int64) (page Page, _ error) {
	if part != PartLive && part != PartReady || maxPriority < 0 {
		return page, nil
	}
	page = Page{FirstID: b.runs[0].first, NextPriority: -1}
	for _, r := range b.runs {
		if n := min(r.n, limit-page.Scanned); n > 0 {
			page.Scanned += n
			page.LastID = r.id(n - 1)
		}
	}
	page.Ready = page.Scanned
	b.read += page.Scanned
	return page, nil
}

func (b *backlog) Extent(context.Context, Part) (Extent, error) {
	last := b.runs[len(b.runs)-1]
	return Extent{LastID: last.id(last.n - 1), MaxMessages: b.maxMessages}, nil
}

func (b *backlog) Sample(_ context.Context, _ Part, ids [][]int64) ([]Tally, error) {
	found := make([]Tally, len(ids))
	for i, list := range ids {
		b.read += int64(len(list))
		for _, id := range list {
			for _, r := range b.runs {
				if r.first <= id && id <= r.id(r.n-1) && (id-r.first)%r.period < r.batch {
					found[i].Ready++
				}
			}
		}
	}
	return found, nil
}

func (b *backlog) stats(t *testing.T) storage.QueueStats {
	t.Helper()
	live, err := b.Page(t.Context(), PartLive, math.MaxInt32, storage.DefaultCountLimit)
	require.NoError(t, err)
	st, err := Count(t.Context(), b, &FirstPages{Live: live}, storage.DefaultCountLimit)
	require.NoError(t, err)
	return st
}

// Rules: L4
func TestCount_EstimatesOfBacklogs(t *testing.T) {
	const cheap, sparse = 30_000, 280_000
	for name, tt := range map[string]struct {
		runs      []run
		tolerance float64
		read      int64
	}{
		"100,000":                 {[]run{flood(1, 1e5)}, 0, cheap},
		"10 million":              {[]run{flood(1, 1e7)}, 0, cheap},
		"two queues alternate":    {[]run{{1, 1e7, 1, 2}}, 0.05, cheap},
		"ten queues, in batches":  {[]run{{1, 1e7, 1000, 10_000}}, 0.15, cheap},
		"bursts":                  {[]run{{1, 1e7, 50_000, 1e6}}, 0.2, cheap},
		"one old straggler":       {[]run{flood(1, 1), flood(1e12, 1e7)}, 0.05, cheap},
		"one recent straggler":    {[]run{flood(1, 1e7), flood(1e12, 1)}, 0.15, cheap},
		"a flood after a trickle": {[]run{{1, 1e5, 1, 1e5}, flood(1e10, 1e7)}, 0.2, cheap},
		"a trickle among floods":  {[]run{{1, 1e5, 1, 1e4}}, 0, sparse},
	} {
		t.Run(name, func(t *testing.T) {
			// Other ids lead to other probes.
			for shift := range int64(50) {
				b := backlog{}
				var want int64
				for _, r := range tt.runs {
					r.first += shift * 7919
					b.runs = append(b.runs, r)
					want += r.n
				}
				st := b.stats(t)
				require.InDelta(t, want, st.Ready, 1.5*tt.tolerance*float64(want))
				require.LessOrEqual(t, st.Live()-st.Margin, want, "the low end")
				require.Less(t, st.Margin, want/3)
				require.True(t, st.Ready == want || st.Estimated.Has(storage.StatusReady))
				require.LessOrEqual(t, b.read, tt.read)
			}
		})
	}
}

// Rules: L3
func TestCount_SparseBacklogIsCountedUpToItsLimit(t *testing.T) {
	b := backlog{runs: []run{{1, 2e6, 1, 1e5}}}
	st := b.stats(t)
	require.EqualValues(t, sparseFactor*storage.DefaultCountLimit, st.Ready)
	require.True(t, st.Estimated.Has(storage.StatusReady))

	b.maxMessages = 1e6
	st = b.stats(t)
	require.Equal(t, b.maxMessages, st.Live()-st.Margin)
}

// Rules: L3
func TestCount_BacklogAmongOthersReachesItsLimit(t *testing.T) {
	for _, tt := range []struct{ size, limit, read int64 }{
		{100_000, 100_000, 130_000},
		{11_500_000, 10_000_000, 100_000},
	} {
		for first := range int64(10) {
			b := backlog{runs: []run{{1 + first*7919, tt.size, 1, 20}}, maxMessages: tt.limit}
			st := b.stats(t)
			require.GreaterOrEqual(t, st.Live()-st.Margin, tt.limit)
			require.LessOrEqual(t, st.Live()-st.Margin, tt.size)
			require.LessOrEqual(t, b.read, tt.read)
		}
	}
}

// Rules: L4
func TestCount_DistantLimitAddsNoCost(t *testing.T) {
	b := backlog{runs: []run{{1, 2e6, 1, 200}}, maxMessages: 1e7}
	b.stats(t)
	require.LessOrEqual(t, b.read, int64(280_000))
}

// Rules: L4
func TestCount_LeasesMayWaitBehindABacklog(t *testing.T) {
	b := backlog{runs: []run{flood(1, 1e6)}}
	require.Equal(t, storage.SetOf(storage.StatusReady, storage.StatusRunning, storage.StatusLeaseExpired), b.stats(t).Estimated)
}

// endlessPriorities is a backlog in which every page of ready messages leads to another.
type endlessPriorities struct{ backlog }

func (b *endlessPriorities) Page(ctx context.Context, part Part, maxPriority int32, limit int64) (Page, error) {
	page, err := b.backlog.Page(ctx, part, maxPriority, limit)
	page.NextPriority = int64(maxPriority) - 1
	return page, err
}

// Rules: L4
func TestCount_LeasesInUnreadPrioritiesMakeAnEstimate(t *testing.T) {
	b := endlessPriorities{backlog{runs: []run{flood(1, 1e6)}}}
	live, err := b.Page(t.Context(), PartLive, math.MaxInt32, storage.DefaultCountLimit)
	require.NoError(t, err)
	st, err := Count(t.Context(), &b, &FirstPages{Live: live}, storage.DefaultCountLimit)
	require.NoError(t, err)
	require.Equal(t, storage.SetOf(storage.StatusReady, storage.StatusRunning, storage.StatusLeaseExpired), st.Estimated)
}

// leasedFront is a backlog that is followed, at a lower priority, by leases and one ready message.
type leasedFront struct {
	backlog

	leases int64
	oldest time.Time
}

func (b *leasedFront) Page(ctx context.Context, part Part, maxPriority int32, limit int64) (Page, error) {
	if part != PartReady || maxPriority != -1 {
		return b.backlog.Page(ctx, part, maxPriority, limit)
	}
	page := Page{Scanned: min(b.leases+1, limit), NextPriority: -2}
	page.Running = min(b.leases, limit)
	if limit > b.leases {
		page.Ready = 1
		page.OldestReady = b.oldest
	}
	return page, nil
}

// Rules: L4
func TestCount_OldestReadyMessageIsFoundBehindLeases(t *testing.T) {
	b := &leasedFront{backlog: backlog{runs: []run{flood(1, 1_000_000)}}, leases: 2000, oldest: time.Unix(1000, 0)}
	live, err := b.Page(t.Context(), PartLive, math.MaxInt32, storage.DefaultCountLimit)
	require.NoError(t, err)
	st, err := Count(t.Context(), b, &FirstPages{Live: live}, storage.DefaultCountLimit)
	require.NoError(t, err)
	require.Equal(t, b.oldest, st.OldestReady)
	require.Equal(t, b.leases, st.Running)
}
