package postgres_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

// A commit whose wait for the standby is cancelled is visible only on the primary. A retry that
// finds it must not succeed until the standby has it too (E10).
//
// Rules: E10
func TestStandby_RetryWaitsForStandby(t *testing.T) {
	pg := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{"wal_level": "logical", "autovacuum": "off"}})
	ctx, admin := t.Context(), pg.URL("postgres")
	require.NoError(t, open(t, postgres.Config{URL: admin, Migrate: true}).Ready(ctx))
	pg.Exec("CREATE USER server;" + strings.ReplaceAll(grants, "%", "server"))
	direct := strings.Replace(admin, "postgres@", "server@", 1)

	writes := map[string]func() error{}
	for name, url := range map[string]string{"direct": direct, "pooled": dbserver.StartPgBouncer(t, direct, dbserver.Options{}).URL()} {
		for op, write := range repeatableWrites(t, open(t, postgres.Config{URL: url}), name) {
			writes[name+" "+op] = write
		}
	}
	standby := pg.StartStandby(dbserver.Replication{Synchronous: true})
	standby.Stop()
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			require.ErrorContains(t, cancelStandbyWaits(t, pg, write), "standby did not confirm", "first attempt")
			require.ErrorContains(t, cancelStandbyWaits(t, pg, write), "standby did not confirm", "retry")
		})
	}

	standby.Start()
	pg.Exec("SELECT pg_create_logical_replication_slot('changes', 'test_decoding')")
	for name, write := range writes {
		if err := write(); strings.HasSuffix(name, "create queue") {
			require.ErrorIs(t, err, storage.ErrQueueExists)
		} else {
			require.NoError(t, err, name)
		}
	}
	require.Empty(t, pg.Query(`SELECT coalesce(string_agg(data, '; '), '') FROM pg_logical_slot_get_changes('changes', NULL, NULL)
		WHERE data !~ '^(BEGIN|COMMIT|table queuebox.claim_)'`), "waiting must add nothing to logical decoding")

	pg.Kill()
	standby.Promote()
	require.Equal(t, "4", standby.Query("SELECT count(*) FROM queuebox.message WHERE payload = 'new'"))
	require.Equal(t, "4", standby.Query("SELECT count(*) FROM queuebox.completed"))
}

// A slow statement that is caught in its commit does not prove that the standby is silent. Here only
// one session waits, because it alone needs the standby to replay its commit.
func TestStandby_OneWaitingCommitLeavesTheStoreReady(t *testing.T) {
	pg := dbserver.StartPostgres(t, dbserver.Options{})
	s := open(t, postgres.Config{URL: pg.URL("postgres"), Migrate: true})
	standby := pg.StartStandby(dbserver.Replication{Synchronous: true})
	standby.Exec("SELECT pg_wal_replay_pause()")
	conn, err := pgx.Connect(t.Context(), pg.URL("postgres"))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close(t.Context())) }()
	_, err = conn.Exec(t.Context(), "SET application_name = queuebox; SET synchronous_commit = remote_apply")
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() {
		_, err := conn.Exec(t.Context(), "SELECT pg_sleep(2); CREATE TABLE slow ()")
		done <- err
	}()
	for pg.Query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%slow%'") == "0" {
		require.Empty(t, done, "the commit must wait")
	}
	ready := s.Ready(t.Context())
	standby.Exec("SELECT pg_wal_replay_resume()")
	require.NoError(t, <-done)
	require.NoError(t, ready)
}

// repeatableWrites creates a queue and returns independent writes that a client may retry.
func repeatableWrites(t *testing.T, s storage.Store, name string) map[string]func() error {
	t.Helper()
	ctx, config := t.Context(), settings()
	config.MaxAttempts = 1 // a revoked message is dead, so a repeated Revoke locks no row
	q, err := s.CreateQueue(ctx, name, config, 0)
	require.NoError(t, err)
	unclaimed := enqueue(t, s, q.ID, 5)[4].Ref
	held := claim(t, s, q.ID, 3, time.Hour)
	message := func(key string) []storage.NewMessage {
		return []storage.NewMessage{{QueueID: q.ID, Payload: []byte("new"), IdempotencyKey: key}}
	}
	errorOf := func(_ any, err error) error { return err }
	complete := func(c storage.Claimed, followUps []storage.NewMessage) error {
		return errorOf(s.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{
			{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionComplete, FollowUps: followUps},
		}}))
	}
	calls := []storage.ClaimCall{{Max: 1, Lease: time.Hour, WorkerID: "w", ClaimID: storage.ClaimID{1}}}
	revoke := storage.RevokeParams{Ref: held[2].Message.Ref, ClaimTime: held[2].Message.ClaimTime}
	return map[string]func() error{
		"enqueue":      func() error { return errorOf(s.Enqueue(ctx, storage.EnqueueParams{Messages: message("key")})) },
		"claim":        func() error { return errorOf(s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: calls})) },
		"complete":     func() error { return complete(held[0], nil) },
		"follow-up":    func() error { return complete(held[1], message("")) },
		"revoke":       func() error { return errorOf(s.Revoke(ctx, revoke)) },
		"cancel":       func() error { return errorOf(s.Cancel(ctx, unclaimed)) },
		"create queue": func() error { return errorOf(s.CreateQueue(ctx, name+"2", settings(), 0)) },
	}
}

// cancelStandbyWaits runs write and cancels every commit that waits for a standby meanwhile.
func cancelStandbyWaits(t *testing.T, pg *dbserver.Postgres, write func() error) error {
	t.Helper()
	result := make(chan error, 1)
	go func() { result <- write() }()
	cancelled := "0" // id of the last cancelled transaction; a second signal could hit a later statement
	for start := time.Now(); ; {
		select {
		case err := <-result:
			return err
		case <-time.After(20 * time.Millisecond):
			require.Less(t, time.Since(start), time.Minute, "the write did not return")
			cancelled = pg.Query(fmt.Sprintf(`SELECT coalesce(max(backend_xid::text) FILTER (WHERE pg_cancel_backend(pid)), '%[1]s')
				FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'server' AND backend_xid::text <> '%[1]s'`, cancelled))
		}
	}
}
