package lease

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// testTable is a Table whose fake database reports every claim as held, except those in the lost
// map.
type testTable struct {
	*Table

	lost    map[storage.HeldClaim]bool
	queries atomic.Int64
}

func newTestTable(t *testing.T) *testTable {
	t.Helper()
	table := &testTable{lost: map[storage.HeldClaim]bool{}}
	table.Table = New(Config{
		Now: time.Now, StatementTimeout: time.Second,
		CheckClaims: func(_ context.Context, claims []storage.HeldClaim) (storage.RenewResult, error) {
			table.queries.Add(1)
			res := storage.RenewResult{Items: make([]storage.Renewed, len(claims)), Now: time.Now()}
			for i, c := range claims {
				res.Items[i].Status = storage.ItemApplied
				if table.lost[c] {
					res.Items[i] = storage.Renewed{Status: storage.ItemLost, Cause: storage.LostRevoked}
				}
			}
			return res, nil
		},
	})
	t.Cleanup(func() { table.timer.Stop() })
	return table
}

func claimNumber(i int) storage.Renewal {
	return storage.Renewal{Ref: storage.Ref{QueueID: 1, Position: int64(i)}, Token: storage.Token{byte(i), byte(i >> 8), byte(i >> 16), 1}}
}

// renewed records a successful one-hour renewal of items.
func renewed(w *Watch, items ...storage.Renewal) {
	w.BeforeRenew(items)
	res := storage.RenewResult{Now: time.Now()}
	for range items {
		res.Items = append(res.Items, storage.Renewed{Status: storage.ItemApplied, LeaseEnd: res.Now.Add(time.Hour)})
	}
	w.AfterRenew(items, res, nil)
}

// Rules: T6
func TestWatch_WatchedClaimsAreBounded(t *testing.T) {
	table := newTestTable(t)
	w := table.Watch()
	request := func(from int) []storage.Renewal {
		items := make([]storage.Renewal, pageSize)
		for i := range items {
			items[i] = claimNumber(from + i)
		}
		return items
	}
	refused := storage.RenewResult{Items: slices.Repeat([]storage.Renewed{{Status: storage.ItemLost}}, pageSize)}
	for i := range 100 {
		items := request(i * pageSize)
		w.BeforeRenew(items)
		require.LessOrEqual(t, table.Watched(), pageSize)
		w.AfterRenew(items, refused, nil)
	}
	require.Zero(t, table.Watched())
	require.Empty(t, table.entries)
	streams := []*Watch{w}
	for i := range 300 {
		if i >= 100 && i%10 == 0 {
			w = table.Watch()
			streams = append(streams, w)
		}
		renewed(w, request(i*pageSize)...)
		require.LessOrEqual(t, len(w.claims), MaxWatched)
	}
	require.Len(t, streams[0].claims, MaxWatched, "after renewing 100,000 claims")
	for i := range 300 {
		w = table.Watch()
		streams = append(streams, w)
		renewed(w, request(i*pageSize)...)
	}
	require.Equal(t, maxWatchedTotal, table.Watched())
	for _, w := range streams {
		w.Close()
	}
	require.Zero(t, table.Watched())
	require.Empty(t, table.entries)
}

// The table checks all watched claims every 700 ms, or every 10 s while notifications are arriving.
// Each query checks up to 1000 claims.
//
// Rules: T6
func TestWatch_PollRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := newTestTable(t)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			table.Run(ctx)
		}()
		w := table.Watch()
		for i := range 10_000 {
			renewed(w, claimNumber(i))
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		n := table.queries.Swap(0)
		require.InDelta(t, 10*10/0.7, n, 20, "ten pages per poll")
		table.Listening(true)
		time.Sleep(60*time.Second + time.Millisecond)
		synctest.Wait()
		n = table.queries.Swap(0)
		require.LessOrEqual(t, n, int64(80))
		require.GreaterOrEqual(t, n, int64(60))

		lost := claimNumber(77)
		table.lost[storage.HeldClaim{Ref: lost.Ref, Token: lost.Token}] = true
		table.Changed([]storage.Ref{lost.Ref, {QueueID: 9, Position: 9}})
		synctest.Wait()
		require.EqualValues(t, 1, table.queries.Load(), "one query for the changed claim")
		require.Len(t, revocations(w), 1)
		require.Nil(t, revocations(w))
		cancel()
		<-done
	})
}

// A revocation that races with a renewal is reported exactly once.
//
// Rules: T6
func TestWatch_RevocationDuringRenewal(t *testing.T) {
	table := newTestTable(t)
	w := table.Watch()
	item := claimNumber(1)
	held := storage.HeldClaim{Ref: item.Ref, Token: item.Token}
	lost := storage.RenewResult{Items: []storage.Renewed{{Status: storage.ItemLost}}, Now: time.Now()}
	w.BeforeRenew([]storage.Renewal{item})
	table.apply([]storage.HeldClaim{held}, lost)
	require.Nil(t, revocations(w))
	w.AfterRenew([]storage.Renewal{item}, lost, nil)
	require.Nil(t, revocations(w), "the renewal response reports the loss")

	w.BeforeRenew([]storage.Renewal{item})
	table.apply([]storage.HeldClaim{held}, lost)
	w.AfterRenew([]storage.Renewal{item}, storage.RenewResult{Items: []storage.Renewed{{Status: storage.ItemApplied, LeaseEnd: time.Now().Add(time.Hour)}}}, nil)
	require.True(t, revocations(w)[0].Lost, "revoked after it was renewed")
	require.Zero(t, table.Watched())

	// After a renewal fails with a storage error, only the claim that was successfully renewed
	// before stays watched.
	renewed(w, item)
	w.BeforeRenew([]storage.Renewal{item, claimNumber(2)})
	w.AfterRenew([]storage.Renewal{item, claimNumber(2)}, storage.RenewResult{}, storage.ErrUnavailable)
	require.Equal(t, 1, table.Watched())
	// Losing a claim with the same token on a different message must not revoke this claim.
	table.apply([]storage.HeldClaim{{Ref: storage.Ref{QueueID: 1, Position: 5}, Token: item.Token}}, lost)
	require.Nil(t, revocations(w))
	table.apply([]storage.HeldClaim{held}, lost)
	require.Len(t, revocations(w), 1)
}

func revocations(w *Watch) []Revocation {
	rs, _ := w.Revocations()
	return rs
}

// Rules: T6
func TestWatch_ExpiredClaimsAreNoLongerWatched(t *testing.T) {
	for name, between := range map[string]func(*Table){
		"active lease":                   func(*Table) {},
		"lease ended without the stream": func(table *Table) { table.Ended(ref(1)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table := New(Config{Now: time.Now})
				w := table.Watch()
				table.Granted([]storage.Claimed{{Message: storage.Message{Ref: ref(1), LeaseEnd: time.Now().Add(time.Hour)}}}, time.Now())
				renewed(w, storage.Renewal{Ref: ref(1)})
				between(table)
				time.Sleep(time.Hour - time.Millisecond)
				require.Len(t, w.Held(), 1)

				time.Sleep(time.Millisecond)
				synctest.Wait()
				require.Empty(t, w.Held())
				require.Empty(t, revocations(w))
				require.Empty(t, table.entries)
			})
		})
	}
}

// A renewal can still be running when its stream ends. It must not add claims to the closed watch.
func TestWatch_ClosedWatchAcceptsNoClaims(t *testing.T) {
	table := newTestTable(t)
	w := table.Watch()
	w.Close()
	renewed(w, claimNumber(1))
	require.Zero(t, table.Watched())
}

func TestWatch_ForgedTokensOnOneMessageAreBounded(t *testing.T) {
	table := newTestTable(t)
	valid, forged := claimNumber(0), make([]storage.Renewal, 1000)
	for i := range forged {
		forged[i] = storage.Renewal{Ref: valid.Ref, Token: claimNumber(i + 1).Token}
	}
	table.Watch().BeforeRenew(forged)
	require.Less(t, table.Watched(), 10)

	holder := table.Watch()
	renewed(holder, valid)
	require.Len(t, holder.Held(), 1, "other streams are unaffected")
}
