package mssql_test

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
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
