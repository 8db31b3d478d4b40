package postgres_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// If a claim replay in a batch fails, the messages claimed for the other claim calls are
// reported, so that the caller can unclaim them (C10).
//
// Rules: C10
func TestClaimUndo_PartialFailureReportsItsClaims(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "halfway")
	first := storage.ClaimCall{Max: 1, Lease: time.Hour, WorkerID: "w", ClaimID: storage.ClaimID{1}}
	second := storage.ClaimCall{Max: 2, Lease: time.Hour, WorkerID: "v", ClaimID: storage.ClaimID{2}}
	enqueue(t, s, q.ID, 1)
	r, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{first}})
	require.NoError(t, err)
	held := r.Calls[0].Messages[0]
	both := storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{first, second}}
	_, err = s.Claim(t.Context(), both) // prepares the statements
	require.NoError(t, err)

	items := enqueue(t, s, q.ID, 2)
	before := []map[string]string{d.row(t, items[0].Ref), d.row(t, items[1].Ref)}
	cut := p.CutAt(proxy.BeforeRequest, func(st proxy.Statement) bool { return strings.Contains(st.SQL, "SET replayed =") })
	r, err = s.Claim(t.Context(), both)
	require.Error(t, err)
	require.True(t, cut.Fired())
	require.Empty(t, r.Calls[0].Messages)
	back := storage.UnclaimParams{QueueID: q.ID, ClaimID: second.ClaimID}
	for _, m := range r.Calls[1].Messages {
		back.Claims = append(back.Claims, storage.HeldClaim{Ref: m.Message.Ref, Token: m.Token})
	}
	_, err = s.Unclaim(t.Context(), back)
	require.NoError(t, err)
	for i, item := range items {
		now := d.row(t, item.Ref)
		require.Equal(t, "0", now["state"], "pending again")
		require.Equal(t, before[i]["attempt"], now["attempt"], "attempt refunded")
	}
	require.Equal(t, "1", d.row(t, held.Message.Ref)["state"], "the original claim must be kept")

	r, err = s.Claim(t.Context(), both)
	require.NoError(t, err)
	require.Equal(t, storage.ClaimReplayed, r.Calls[0].Status)
	require.Equal(t, held.Token, r.Calls[0].Messages[0].Token)
	require.Equal(t, storage.ClaimServed, r.Calls[1].Status)
	require.Len(t, r.Calls[1].Messages, 2)
}

// A worker can repeat a claim id at will, so a replay must not take a reserved connection.
func TestClaimUndo_ReplayPassesTheGate(t *testing.T) {
	s := newDatabase(t, false).store
	q := queue(t, s, "replayed")
	enqueue(t, s, q.ID, 1)
	p := storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour, WorkerID: "w", ClaimID: storage.ClaimID{1}}}}
	_, err := s.Claim(t.Context(), p)
	require.NoError(t, err)
	gated := 0
	p.Gate = func(work func() error) error {
		gated++
		return work()
	}
	_, err = s.Claim(t.Context(), p)
	require.NoError(t, err)
	require.Equal(t, 3, gated, "the fast statement, the general one and the replay")
}

// A claim whose response is lost may still be committing. Behind a pooler, nothing cancels it.
//
// Rules: C20
func TestClaimUndo_FindUnconfirmedWaitsForTheCommit(t *testing.T) {
	pg := dbserver.StartPostgres(t, dbserver.Options{})
	q := queue(t, open(t, postgres.Config{URL: pg.URL("postgres"), Migrate: true}), "q")
	s := open(t, postgres.Config{URL: dbserver.StartPgBouncer(t, pg.URL("postgres"), dbserver.Options{}).URL()})
	items := enqueue(t, s, q.ID, 2)
	pg.Exec("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
	pg.Exec("SELECT pg_reload_conf()")
	pg.Exec("CHECKPOINT") // the checkpointer activates the setting

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	failed := make(chan storage.ClaimResult, 1)
	go func() {
		res, _ := s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: slices.Repeat([]storage.ClaimCall{{Max: 1, Lease: time.Hour}}, 2)})
		failed <- res
	}()
	for pg.Query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type = 'client backend'") == "0" {
		require.Empty(t, failed, "the commit must wait")
	}
	cancel()
	find := (<-failed).FindUnconfirmed
	require.NotNil(t, find)
	ctx, cancel = context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := find(ctx)
	require.ErrorIs(t, err, storage.ErrUnavailable, "the outcome is not known yet")

	pg.Exec("ALTER SYSTEM RESET synchronous_standby_names")
	pg.Exec("SELECT pg_reload_conf()")
	calls, err := find(t.Context())
	require.NoError(t, err)
	for i, item := range items {
		require.Len(t, calls[i].Messages, 1)
		m := calls[i].Messages[0]
		require.Equal(t, item.Ref, m.Message.Ref)
		res, err := s.Unclaim(t.Context(), storage.UnclaimParams{QueueID: q.ID, Claims: []storage.HeldClaim{{Ref: item.Ref, Token: m.Token}}})
		require.NoError(t, err)
		require.Equal(t, 1, res.Unclaimed)
	}
}
