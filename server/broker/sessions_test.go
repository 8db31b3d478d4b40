package broker

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// withSessions runs test with two brokers that share a database and a fake clock. They run no
// maintenance jobs, so that hours pass quickly.
func withSessions(t *testing.T, test func(t *testing.T, a, b *harness)) {
	t.Helper()
	require.NoError(t, errGoNow)
	synctest.Test(t, func(t *testing.T) {
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db"), ClockExpr: "go_now()"})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		start := func() *harness {
			h, cfg := &harness{t: t, faults: faults.Wrap(store)}, DefaultConfig()
			cfg.Store, cfg.RequirePrincipal = h.faults, true
			h.Broker, err = New(cfg)
			require.NoError(t, err)
			t.Cleanup(func() {
				h.stop()
				h.Producer.batcher.Close()
				h.env.dispatch.Close()
			})
			return h
		}
		test(t, start(), start())
	})
}

func resolveName(identity []byte) (*auth.Principal, error) {
	return &auth.Principal{Name: string(identity)}, nil
}

func (h *harness) signIn(name string) string {
	h.t.Helper()
	id, err := h.StartSession(h.t.Context(), Caller{Principal: &auth.Principal{Name: name}}, []byte(name))
	require.NoError(h.t, err)
	return id
}

// resumes reports whether a session is valid.
func (h *harness) resumes(id string, active bool) bool {
	h.t.Helper()
	_, err := h.ResumeSession(h.t.Context(), id, active, resolveName)
	if err != nil {
		_ = requireReason(h.t, err, ReasonUnauthenticated)
	}
	return err == nil
}

func (h *harness) storedSessions() []storage.Record {
	h.t.Helper()
	records, err := h.faults.ListRecords(h.t.Context(), storage.RecordRange{Kind: sessionKind}, 1000)
	require.NoError(h.t, err)
	return records
}

func TestA19SessionEndsAfterAnIdleHourOrTwelveHours(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *harness) {
		idle, refreshed, used := a.signIn("ann"), a.signIn("ann"), a.signIn("ann")
		for elapsed := 20 * time.Minute; elapsed <= 13*time.Hour; elapsed += 20 * time.Minute {
			time.Sleep(20 * time.Minute)
			require.Equal(t, elapsed < time.Hour, b.resumes(refreshed, false), elapsed)
			require.Equal(t, elapsed < 12*time.Hour, b.resumes(used, true), elapsed)
			if elapsed >= time.Hour {
				require.False(t, b.resumes(idle, true), elapsed)
			}
		}
	})
}

func TestA19OnlyAnActiveUserCausesWrites(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *harness) {
		id := a.signIn("ann")
		owner, secret, _ := strings.Cut(id, ".")
		stored := a.storedSessions()[0]
		require.NotContains(t, stored.Name+string(stored.Body), secret)

		time.Sleep(sessionTouch)
		for _, forged := range []string{"", ".", owner, owner + ".x", stored.Name, "\x00." + secret, id + "x"} {
			require.False(t, b.resumes(forged, true), forged)
			require.NoError(t, b.EndSession(t.Context(), forged, resolveName))
		}
		revoked := errors.New("revoked")
		_, err := b.ResumeSession(t.Context(), id, true, func([]byte) (*auth.Principal, error) { return nil, revoked })
		require.ErrorIs(t, err, revoked)
		require.True(t, b.resumes(id, false))
		require.Zero(t, b.faults.Calls(faults.PutRecord))

		for range 120 {
			require.True(t, b.resumes(id, true))
			time.Sleep(time.Second)
		}
		require.Equal(t, 2, b.faults.Calls(faults.PutRecord))
	})
}

func TestA19ActivityDoesNotUndoASignOut(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *harness) {
		id := a.signIn("ann")
		time.Sleep(sessionTouch)
		a.faults.Inject(faults.PutRecord, faults.Fault{OnCall: func() { require.NoError(t, b.EndSession(t.Context(), id, resolveName)) }})
		require.True(t, a.resumes(id, true))
		require.False(t, a.resumes(id, true))
	})
}

func TestA19PrincipalKeepsItsMostRecentlyUsedSessions(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *harness) {
		other, used, unused := a.signIn("bob"), a.signIn("ann"), a.signIn("ann")
		for range maxSessionsPerPrincipal {
			time.Sleep(sessionTouch)
			require.True(t, a.resumes(used, true))
			require.True(t, a.resumes(b.signIn("ann"), false))
		}
		require.Equal(t, []bool{true, true, false}, []bool{a.resumes(other, false), a.resumes(used, false), a.resumes(unused, false)})
		require.Len(t, a.storedSessions(), maxSessionsPerPrincipal+1)
	})
}

func TestA19ExpiredSessionsAreDeleted(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *harness) {
		for i := range sessionsPerRead + 10 {
			a.signIn(fmt.Sprint("user", i))
		}
		time.Sleep(sessionIdle)
		current := a.signIn("ann")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		b.maintenance.Run(ctx)
		require.Len(t, a.storedSessions(), 1)
		require.True(t, a.resumes(current, false))
	})
}

func TestA19ForgedSessionsOccupyFewDatabaseConnections(t *testing.T) {
	withSessions(t, func(t *testing.T, a, _ *harness) {
		a.faults.Inject(faults.GetRecords, faults.Fault{Hang: true})
		var wg sync.WaitGroup
		defer wg.Wait()
		for range 50 {
			wg.Go(func() { _, _ = a.ResumeSession(t.Context(), strings.Repeat("0", 32)+".x", true, resolveName) })
		}
		synctest.Wait()
		require.Equal(t, maxSessionLookups, a.faults.Calls(faults.GetRecords))
	})
}
