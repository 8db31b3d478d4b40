package postgres_test

import (
	"crypto/rand"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/proxy"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// grants holds the minimum privileges for a replica, as documented in docs/reference/postgres.md.
const grants = `
GRANT USAGE ON SCHEMA queuebox TO %;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA queuebox TO %;
REVOKE INSERT, UPDATE, DELETE ON queuebox.queuebox_version FROM %;
GRANT USAGE, UPDATE ON ALL SEQUENCES IN SCHEMA queuebox TO %;`

// role creates a role, runs sql with % replaced by its name, and returns a URL that logs in as it.
func (d *database) role(t *testing.T, sql string) string {
	t.Helper()
	var raw [6]byte
	_, _ = rand.Read(raw[:])
	name := "queuebox_role_" + hex.EncodeToString(raw[:])
	const password = "not-a-secret"
	d.exec(t, "CREATE ROLE "+name+" LOGIN PASSWORD '"+password+"'")
	t.Cleanup(func() { d.exec(t, "DROP OWNED BY "+name+"; DROP ROLE "+name) })
	d.exec(t, strings.ReplaceAll(sql, "%", name))
	u, err := url.Parse(d.url)
	require.NoError(t, err)
	u.User = url.UserPassword(name, password)
	return u.String()
}

// smokeTest runs each main store operation on a new queue.
func smokeTest(t *testing.T, s storage.Store, name string) {
	t.Helper()
	require.Equal(t, 1, runSmokeTest(t, s, name))
}

// runSmokeTest is like smokeTest but can run concurrently. It returns the number of ordering keys
// that SweepKeys removed instead of asserting it, because concurrent runs can remove each other's
// keys.
func runSmokeTest(t *testing.T, s storage.Store, name string) int {
	t.Helper()
	q := queue(t, s, name)
	_, err := s.SetPaused(t.Context(), name, false)
	require.NoError(t, err)
	items := enqueue(t, s, q.ID, 4)
	enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) {
		m.IdempotencyKey, m.Attributes = "key", map[string]string{"a": "ü"}
	})
	again := enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) {
		m.IdempotencyKey = "key"
	})
	require.Equal(t, storage.EnqueueDuplicate, again[0].Status)
	call := storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{
		Max: 10, Lease: time.Minute, WorkerID: "w", ClaimID: storage.ClaimID{7},
	}}}
	r, err := s.Claim(t.Context(), call)
	require.NoError(t, err)
	claimed := r.Calls[0].Messages
	require.Len(t, claimed, 5)
	require.Equal(t, items[0].Ref, claimed[0].Message.Ref)
	r, err = s.Claim(t.Context(), call)
	require.NoError(t, err)
	require.Equal(t, storage.ClaimReplayed, r.Calls[0].Status)
	require.Len(t, r.Calls[0].Messages, 5)
	renewed, err := s.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{{Ref: claimed[4].Message.Ref, Token: claimed[4].Token}}})
	require.NoError(t, err)
	require.Equal(t, storage.ItemApplied, renewed.Items[0].Status)
	todo := completions(claimed)
	todo[1].Action, todo[1].Error = storage.ActionRetry, "later"
	todo[2].Action, todo[2].ReasonCode = storage.ActionDeadLetter, "bad"
	todo[3].Action = storage.ActionRelease
	for i, item := range settle(t, s, todo...) {
		require.Equal(t, storage.ItemApplied, item.Status, "item %d", i)
	}
	for i, item := range settle(t, s, todo...) {
		require.Equal(t, storage.ItemAlreadySettled, item.Status, "item %d", i)
	}
	stats, err := s.QueueStats(t.Context(), q.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, 2, stats.Completed)
	require.EqualValues(t, 1, stats.Dead)
	page, err := s.ListMessages(t.Context(), storage.ListMessagesParams{QueueID: q.ID, Limit: 100})
	require.NoError(t, err)
	require.Len(t, page.Messages, 5)
	// Messages of one ordering key are delivered in order, and the unused key row is then removed.
	ordered := enqueue(t, s, q.ID, 3, withKey("order"))
	for _, it := range ordered[:2] {
		next := completions(claim(t, s, q.ID, 10, time.Minute))
		next = slices.DeleteFunc(next, func(st storage.Settlement) bool { return st.Ref.Position&1 == 0 })
		require.Len(t, next, 1)
		require.Equal(t, it.Ref, next[0].Ref)
		require.Equal(t, storage.ItemApplied, settle(t, s, next...)[0].Status)
	}
	gone, err := s.Cancel(t.Context(), ordered[2].Ref)
	require.NoError(t, err)
	require.Equal(t, storage.StateCancelled, gone.State)
	swept, err := s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100})
	require.NoError(t, err)
	_, err = s.Sweep(t.Context(), storage.SweepParams{Limit: 100})
	require.NoError(t, err)
	require.NoError(t, s.Maintain(t.Context()))
	require.NoError(t, s.Ready(t.Context()))
	return swept.Removed
}

// The store works regardless of the role's default settings (C5).
func TestDatabase_RoleDefaultsDoNotMatter(t *testing.T) {
	d := newDatabase(t, false)
	u := d.role(t, grants+`
		ALTER ROLE % SET default_transaction_isolation = 'serializable';
		ALTER ROLE % SET TimeZone = 'Asia/Kathmandu';
		ALTER ROLE % SET DateStyle = 'German';
		ALTER ROLE % SET search_path = 'nowhere';
		ALTER ROLE % SET enable_nestloop = 'on';
		ALTER ROLE % SET default_transaction_deferrable = 'on'`)
	s := open(t, postgres.Config{URL: u})
	smokeTest(t, s, "defaults")
	before := time.Now().Add(-time.Minute)
	now, err := s.Now(t.Context())
	require.NoError(t, err)
	require.WithinRange(t, now, before, before.Add(2*time.Minute))
	// These concurrent claims would conflict at SERIALIZABLE.
	q := queue(t, s, "level")
	enqueue(t, s, q.ID, 200)
	done := make(chan int)
	for range 4 {
		go func() {
			n := 0
			for {
				r, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 7, Lease: time.Minute}}})
				if err != nil || len(r.Calls[0].Messages) == 0 {
					done <- n
					return
				}
				n += len(r.Calls[0].Messages)
			}
		}()
	}
	sum := 0
	for range 4 {
		sum += <-done
	}
	require.LessOrEqual(t, sum, 200)
	sum += len(claim(t, s, q.ID, 200, time.Minute))
	require.Equal(t, 200, sum)
}

// A replica works without DDL privileges.
func TestDatabase_LeastPrivilegeRole(t *testing.T) {
	d := newDatabase(t, false)
	s := open(t, postgres.Config{URL: d.role(t, grants)})
	smokeTest(t, s, "restricted")
	d.backdateCompleted(t)
	require.Equal(t, 4, retainAll(t, s).Deleted)
}

// The schema version is checked at Open and while running.
func TestDatabase_SchemaVersion(t *testing.T) {
	u := testdb.Postgres(t)
	_, err := postgres.Open(t.Context(), postgres.Config{URL: u})
	require.ErrorIs(t, err, storage.ErrSchema, "no schema")

	from, to, err := postgres.Migrate(t.Context(), postgres.Config{URL: u})
	require.NoError(t, err)
	require.EqualValues(t, 0, from)
	require.Equal(t, testdb.SchemaVersion(t), to)
	from, to, err = postgres.Migrate(t.Context(), postgres.Config{URL: u})
	require.NoError(t, err)
	require.Equal(t, testdb.SchemaVersion(t), from)
	require.Equal(t, testdb.SchemaVersion(t), to)

	d := &database{url: u}
	d.conn = d.connect(t)
	s := open(t, postgres.Config{URL: u})
	require.NoError(t, s.Ready(t.Context()))
	d.exec(t, "INSERT INTO queuebox.queuebox_version VALUES (100, 'newer')")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema, "a newer schema, while running")
	_, err = postgres.Open(t.Context(), postgres.Config{URL: u})
	require.ErrorIs(t, err, storage.ErrSchema, "a newer schema, at Open")
	d.exec(t, "DELETE FROM queuebox.queuebox_version WHERE version_id > 0")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema, "an older schema")
	d.exec(t, "DROP SCHEMA queuebox CASCADE")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema, "no schema any more")
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: 1}}})
	require.ErrorIs(t, err, storage.ErrSchema)
}

// Exactly one of several concurrent migrations applies the schema.
func TestConcurrentMigrations(t *testing.T) {
	u := testdb.Postgres(t)
	errs := make(chan error)
	var migrated atomic.Int64
	for range 3 {
		go func() {
			from, to, err := postgres.Migrate(t.Context(), postgres.Config{URL: u})
			migrated.Add(to - from)
			errs <- err
		}()
	}
	for range 3 {
		require.NoError(t, <-errs)
	}
	require.Equal(t, testdb.SchemaVersion(t), migrated.Load())
}

// Open rejects an unsafe durability setting and names it (D9).
//
// Rules: D9
func TestDatabase_UnsafeDurability(t *testing.T) {
	d := newDatabase(t, false)
	u := d.role(t, grants+"ALTER ROLE % SET synchronous_commit = 'off'")
	_, err := postgres.Open(t.Context(), postgres.Config{URL: u})
	require.ErrorIs(t, err, storage.ErrUnsafeDurability)
	require.ErrorContains(t, err, "synchronous_commit")
	require.NotContains(t, err.Error(), "not-a-secret")
	s := open(t, postgres.Config{URL: u, AllowUnsafeDurability: true})
	require.Contains(t, s.Capabilities().Durability, "UNSAFE")
	require.Contains(t, d.store.Capabilities().Durability, "durable")
}

func TestDatabase_ErrorsOmitCredentials(t *testing.T) {
	for _, u := range []string{
		"postgres://queue:hunter2@127.0.0.1:1/none", // nothing listens on port 1
		"postgres://queue:hunter2@127.0.0.1:port/none",
		"mysql://queue:hunter2@127.0.0.1/none",
		"postgres://queue:hunter2@127.0.0.1/none?pooler=maybe",
	} {
		_, err := postgres.Open(t.Context(), postgres.Config{URL: u})
		require.Error(t, err, u)
		require.NotContains(t, err.Error(), "hunter2")
	}
	_, err := postgres.Open(t.Context(), postgres.Config{URL: "postgres://queue:hunter2@127.0.0.1:1/none"})
	require.ErrorIs(t, err, storage.ErrUnavailable)
}

// openProxied opens a store that connects through a fault-injecting proxy.
func openProxied(t *testing.T, d *database) (*postgres.Store, *proxy.Proxy) {
	t.Helper()
	u, err := url.Parse(d.url)
	require.NoError(t, err)
	p := proxy.New(t, u.Host)
	proxyURL, err := p.URL(d.url)
	require.NoError(t, err)
	return open(t, postgres.Config{URL: proxyURL}), p
}

// If the database's response is lost, Settle returns ErrOutcomeUnknown. A retry then reports that
// the claim was already settled (D8).
//
// Rules: D8
func TestDatabase_LostResponseIsUnknown(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "unknown")
	enqueue(t, s, q.ID, 1)
	claimed := claim(t, s, q.ID, 1, time.Hour)
	_ = settle(t, s, storage.Settlement{Ref: claimed[0].Message.Ref, Action: storage.ActionComplete}) // prepares the statement on the connection
	cut := p.CutAt(proxy.BeforeResponse, func(st proxy.Statement) bool { return strings.Contains(st.SQL, "removed AS") })
	_, err := s.Settle(t.Context(), storage.SettleParams{Items: completions(claimed)})
	require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
	await(t, cut.Done(), "the cut")
	require.Equal(t, storage.ItemAlreadySettled, settle(t, s, completions(claimed)...)[0].Status)
}

// A read that loses its connection is retried. An unreachable database gives ErrUnavailable, not an
// unknown outcome (D3, D8).
//
// Rules: D3
func TestDatabase_Unreachable(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "away")
	p.CutAt(proxy.BeforeResponse, func(st proxy.Statement) bool { return strings.Contains(st.SQL, "FROM queuebox.queue q") })
	_, err := s.GetQueueByID(t.Context(), q.ID)
	require.NoError(t, err, "the read ran again on another connection")
	p.Disarm()
	p.Refuse(true)
	p.Cut()
	require.Eventually(t, func() bool {
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
		return err != nil && !isUnknown(err)
	}, 20*time.Second, 10*time.Millisecond, "outcomes must be known once the broken connections are discarded")
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	p.Refuse(false)
	require.Eventually(t, func() bool { return s.Ready(t.Context()) == nil }, 20*time.Second, 20*time.Millisecond)
	smokeTest(t, s, "back")
}
