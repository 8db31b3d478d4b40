package console

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// sessionReplica is a replica and its sessions.
type sessionReplica struct {
	*replicatest.Replica
	*Sessions
}

// withSessions runs test with two replicas that share a database and a virtual clock. They run no
// background work, so that hours pass quickly.
func withSessions(t *testing.T, test func(t *testing.T, a, b *sessionReplica)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		store := replicatest.VirtualStore(t)
		attach := func() *sessionReplica {
			r := replicatest.AttachBehind(t, replica.Transport{RequirePrincipal: true}, store)
			return &sessionReplica{r, NewSessions(r.DB, r.Access, r.Jobs)}
		}
		test(t, attach(), attach())
	})
}

func resolveName(identity []byte) (*auth.Principal, error) {
	return &auth.Principal{Name: string(identity)}, nil
}

func signIn(h *sessionReplica, name string) string {
	h.T.Helper()
	id, err := h.StartSession(h.T.Context(), access.Caller{Principal: &auth.Principal{Name: name}}, []byte(name))
	require.NoError(h.T, err)
	return id
}

// resumes reports whether a session is valid.
func resumes(h *sessionReplica, id string, active bool) bool {
	h.T.Helper()
	_, err := h.ResumeSession(h.T.Context(), id, active, resolveName)
	if err != nil {
		_ = replicatest.RequireReason(h.T, err, api.ReasonUnauthenticated)
	}
	return err == nil
}

func storedSessions(h *sessionReplica) []storage.Record {
	h.T.Helper()
	records, err := h.Store.ListRecords(h.T.Context(), storage.RecordRange{Kind: sessionKind}, 1000)
	require.NoError(h.T, err)
	return records
}

func TestSession_EndsAfterAnIdleHourOrTwelveHours(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *sessionReplica) {
		idle, refreshed, used := signIn(a, "ann"), signIn(a, "ann"), signIn(a, "ann")
		for elapsed := 20 * time.Minute; elapsed <= 13*time.Hour; elapsed += 20 * time.Minute {
			time.Sleep(20 * time.Minute)
			require.Equal(t, elapsed < time.Hour, resumes(b, refreshed, false), elapsed)
			require.Equal(t, elapsed < 12*time.Hour, resumes(b, used, true), elapsed)
			if elapsed >= time.Hour {
				require.False(t, resumes(b, idle, true), elapsed)
			}
		}
	})
}

func TestSessions_OnlyAnActiveUserCausesWrites(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *sessionReplica) {
		id := signIn(a, "ann")
		owner, secret, _ := strings.Cut(id, ".")
		stored := storedSessions(a)[0]
		require.NotContains(t, stored.Name+string(stored.Body), secret)

		time.Sleep(sessionTouch)
		for _, forged := range []string{"", ".", owner, owner + ".x", stored.Name, "\x00." + secret, id + "x"} {
			require.False(t, resumes(b, forged, true), forged)
			require.NoError(t, b.EndSession(t.Context(), forged, resolveName))
		}
		revoked := errors.New("revoked")
		_, err := b.ResumeSession(t.Context(), id, true, func([]byte) (*auth.Principal, error) { return nil, revoked })
		require.ErrorIs(t, err, revoked)
		require.True(t, resumes(b, id, false))
		require.Zero(t, b.Store.Calls(faults.PutRecord))

		for range 120 {
			require.True(t, resumes(b, id, true))
			time.Sleep(time.Second)
		}
		require.Equal(t, 2, b.Store.Calls(faults.PutRecord))
	})
}

func TestSessions_ActivityDoesNotUndoASignOut(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *sessionReplica) {
		id := signIn(a, "ann")
		time.Sleep(sessionTouch)
		a.Store.Inject(faults.PutRecord, faults.Fault{OnCall: func() { require.NoError(t, b.EndSession(t.Context(), id, resolveName)) }})
		require.True(t, resumes(a, id, true))
		require.False(t, resumes(a, id, true))
	})
}

func TestSessions_PrincipalKeepsItsMostRecentlyUsedSessions(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *sessionReplica) {
		other, used, unused := signIn(a, "bob"), signIn(a, "ann"), signIn(a, "ann")
		for range maxSessionsPerPrincipal {
			time.Sleep(sessionTouch)
			require.True(t, resumes(a, used, true))
			require.True(t, resumes(a, signIn(b, "ann"), false))
		}
		require.Equal(t, []bool{true, true, false}, []bool{resumes(a, other, false), resumes(a, used, false), resumes(a, unused, false)})
		require.Len(t, storedSessions(a), maxSessionsPerPrincipal+1)
	})
}

func TestSessions_ExpiredSessionsAreDeleted(t *testing.T) {
	withSessions(t, func(t *testing.T, a, b *sessionReplica) {
		for i := range sessionsPerRead + 10 {
			signIn(a, fmt.Sprint("user", i))
		}
		time.Sleep(sessionIdle)
		current := signIn(a, "ann")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		b.Jobs.Run(ctx)
		require.Len(t, storedSessions(a), 1)
		require.True(t, resumes(a, current, false))
	})
}

func TestSessions_ForgedSessionsOccupyFewDatabaseConnections(t *testing.T) {
	withSessions(t, func(t *testing.T, a, _ *sessionReplica) {
		a.Store.Inject(faults.GetRecords, faults.Fault{Hang: true})
		var wg sync.WaitGroup
		defer wg.Wait()
		for range 50 {
			wg.Go(func() { _, _ = a.ResumeSession(t.Context(), strings.Repeat("0", 32)+".x", true, resolveName) })
		}
		synctest.Wait()
		require.Equal(t, maxSessionLookups, a.Store.Calls(faults.GetRecords))
	})
}
