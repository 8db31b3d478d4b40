package mssql_test

import (
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// fakeDatabase connects the conformance suite's hooks to a fake server.
func fakeDatabase(t *testing.T, respond func(faketds.Request) faketds.Response) *database {
	t.Helper()
	d := &database{db: sessions(t, faketds.Start(t, respond).URL())}
	t.Cleanup(func() { _ = d.db.Close() })
	return d
}

// The suite also waits for its own client transactions to block on a lock.
func TestHarness_WaitingIncludesTestSessions(t *testing.T) {
	d := fakeDatabase(t, func(r faketds.Request) faketds.Response {
		if r.Kind != faketds.Batch || strings.Contains(r.Text, "program_name") {
			return faketds.Response{}
		}
		return faketds.Response{Sets: []faketds.Set{faketds.Rows([]string{"session_id"}, []any{int32(51)})}}
	})
	require.True(t, d.waiting(t))
}

// Each Close of a driver connection returns its buffer to a global pool. If Kill caused a second
// Close, two later connections would share that buffer.
func TestHarness_KillDoesNotShareBuffers(t *testing.T) {
	d := fakeDatabase(t, func(r faketds.Request) faketds.Response {
		if r.Kind == faketds.Rollback {
			t.Error("Kill sent a rollback")
		}
		return faketds.Response{}
	})
	inUse := map[uintptr]bool{}
	for range 5 {
		d.clientSessions().Begin(t, "READ COMMITTED").Kill()
		for range 2 {
			conn, err := d.db.Conn(t.Context())
			require.NoError(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			require.NoError(t, conn.Raw(func(c any) error {
				buffer := reflect.ValueOf(c).Elem().FieldByName("sess").Elem().FieldByName("buf").Elem().FieldByName("wbuf").Pointer()
				require.False(t, inUse[buffer], "two open connections share a buffer")
				inUse[buffer] = true
				return nil
			}))
		}
	}
}

// Concurrent CREATE DATABASE statements compete for a lock on the model database.
func TestHarness_CreateDatabaseWaitsForModel(t *testing.T) {
	t.Setenv(testdb.EnvMSSQLSnapshot, "")
	t.Setenv(testdb.EnvMSSQLOptimizedLocking, "")
	var attempts atomic.Int32
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if strings.HasPrefix(r.Text, "CREATE DATABASE") && attempts.Add(1) < 3 {
			return faketds.Response{Earlier: []faketds.Error{{Number: 1807}}, Error: faketds.Error{Number: 1802}}
		}
		return faketds.Response{}
	})
	_, _, err := testdb.CreateMSSQL(adminURL(t, s))
	require.NoError(t, err)
	require.EqualValues(t, 3, attempts.Load())
	altered := texts(s.Requests(), "ALTER ")
	require.Len(t, altered, 1, "the database must keep its other settings")
	require.Contains(t, altered[0], "ALLOW_SNAPSHOT_ISOLATION ON")
}

func TestHarness_CreatesNoDatabaseOnAzure(t *testing.T) {
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if r.Kind == faketds.Login {
			return faketds.Response{}
		}
		return refusal(50000, "Azure")
	})
	_, _, err := testdb.CreateMSSQL(adminURL(t, s))
	require.ErrorContains(t, err, "Azure")
	require.Len(t, s.Requests(), 1)
	guard := s.Requests()[0].Text
	require.Contains(t, guard, "EngineEdition")
	require.Equal(t, []string{"IF", "THROW"}, parseBatch(t, guard).kinds())
}

func TestHarness_OptimizedLockingIsVerified(t *testing.T) {
	t.Setenv(testdb.EnvMSSQLSnapshot, "on")
	t.Setenv(testdb.EnvMSSQLOptimizedLocking, "on")
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if strings.Contains(r.Text, "is_optimized_locking_on") {
			return refusal(50000, "optimized locking is off")
		}
		return faketds.Response{}
	})
	_, _, err := testdb.CreateMSSQL(adminURL(t, s))
	require.ErrorContains(t, err, "optimized locking is off")
	require.Regexp(t, `READ_COMMITTED_SNAPSHOT ON.*ACCELERATED_DATABASE_RECOVERY = ON.*OPTIMIZED_LOCKING = ON.*THROW.*DROP DATABASE`,
		strings.Join(texts(s.Requests(), "."), " "))
	for _, r := range s.Requests() {
		require.NotEmpty(t, parseBatch(t, r.Text).statements)
	}
}

// A store that reconnects at once can get the id of the session that was killed.
func TestHarness_KillIgnoresAReusedSessionID(t *testing.T) {
	var kills atomic.Int32
	d := fakeDatabase(t, func(r faketds.Request) faketds.Response {
		if strings.HasSuffix(r.Text, "'old') KILL 51") {
			kills.Add(1)
			return faketds.Response{}
		}
		connection := "old"
		if kills.Load() > 0 {
			connection = "new"
		}
		return faketds.Response{Sets: []faketds.Set{faketds.Rows([]string{"connection", "session_id"}, []any{connection, 51})}}
	})
	testdb.KillMSSQL(t, d.db, testName)
	require.EqualValues(t, 1, kills.Load())
}

// The suite's hooks have SQL of their own, which must follow the schema like the store's.
func TestHarness_HooksNameExistingColumns(t *testing.T) {
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if r.Kind != faketds.Batch && r.Kind != faketds.RPC {
			return faketds.Response{}
		}
		return faketds.Response{Sets: []faketds.Set{faketds.Rows([]string{"n"}, []any{int32(1)})}}
	})
	d := &database{db: sessions(t, s.URL())}
	t.Cleanup(func() { _ = d.db.Close() })
	in := d.instance()
	ref := storage.Ref{QueueID: 1, Position: 2}
	in.Row(t, ref)
	for _, how := range []storagetest.LockKind{storagetest.LockOnly, storagetest.LockAndUpdate, storagetest.LockAndExtend} {
		in.LockRow(t, ref, how)()
	}
	in.BeginClaim(t, ref, storage.Token{1}, time.Time{})(true)
	in.LockIdempotencyKey(t, ref.QueueID, "key")(true)
	in.Mark(t, ref, time.Time{})
	_, err := in.Leased(t.Context(), ref.QueueID)
	require.NoError(t, err)

	l := readSchema(t)
	checked := 0
	for _, r := range s.Requests() {
		if !strings.Contains(r.Text, "queuebox.") {
			continue
		}
		checked++
		f := file{text: r.Text, tree: parseBatch(t, r.Text)}
		require.Empty(t, schemaPrefix(f, want{}, l), r.Text)
		require.Empty(t, columnsExist(f, want{}, l), r.Text)
		require.Empty(t, inserts(f, want{}, l), r.Text)
	}
	require.Equal(t, 9, checked)
}
