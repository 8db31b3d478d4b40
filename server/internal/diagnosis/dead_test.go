package diagnosis_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

// kill enqueues n messages to queue "q" and dead-letters them at once.
func kill(h *replicatest.Replica, n int, text string) {
	h.T.Helper()
	h.Add(n)
	settlements := make([]broker.Settlement, n)
	for i, m := range h.Poll("q", "w", n) {
		settlements[i] = broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionDeadLetter, Error: fmt.Sprintf("order %d: %s", i, text)}
	}
	require.NoError(h.T, replicatest.ErrorOf(h.Settle(h.T.Context(), access.Caller{}, settlements)))
}

// requireDeadProblem is like requireProblem, but scrapes first, so that no diagnosis helps the metric.
func requireDeadProblem(h *replicatest.Replica, want bool) string {
	h.T.Helper()
	time.Sleep(5 * time.Second)
	require.Equal(h.T, want, exported(h)["dead_letters_growing q"] == 1)
	return requireProblem(h, api.CauseDeadLettersGrowing, want)
}

func TestDead_OneBurstOfDeathsIsAProblemUntilItIsRepaired(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := replicatest.VirtualStore(t)
		h := replicatest.Attach(t, store)
		kill(h, 2, "timeout")
		require.Empty(t, problemsOf(h, access.Caller{}))
		kill(h, 1000, "card declined")
		const want = `The queue has 1,002 dead letters. The main error is "order …: card declined".`
		require.Contains(t, requireDeadProblem(h, true), want)

		time.Sleep(20 * time.Hour)
		restarted := replicatest.Attach(t, store)
		attempts(restarted, storage.ActionComplete, storage.ActionComplete)
		require.Contains(t, requireDeadProblem(restarted, true), want)

		purge := admin.BulkRequest{Queue: "q", Filter: api.Filter{ErrorContains: "declined"}}
		require.NoError(t, replicatest.ErrorOf(restarted.Purge(t.Context(), access.Caller{}, purge)))
		requireDeadProblem(restarted, false)
	})
}

func TestDead_OccasionalOrOldDeadLettersAreNoProblem(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.Attach(t, replicatest.VirtualStore(t))
		for range 30 {
			kill(h, 1, "bounced")
			requireDeadProblem(h, false)
			time.Sleep(7 * time.Minute)
		}
		kill(h, 2, "bounced")
		requireDeadProblem(h, true)
		time.Sleep(24 * time.Hour)
		requireDeadProblem(h, false)
	})
}
