package diagnosis_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestStatus_CoversOnlyPermittedQueues(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		h.Fill("mine", 1)
		h.Fill("theirs", 10)
		for _, queue := range []string{"mine", "theirs", "mine-misspelled", "theirs-misspelled"} {
			_, err := h.Claim(t.Context(), access.Caller{Peer: &access.Peer{Address: queue}}, broker.ClaimRequest{Queue: queue, WorkerID: "w"})
			require.NoError(t, err)
		}
		c := h.Principal("p", "observer:mine*", "producer:*")
		queues, err := h.CountedQueues(t.Context(), c)
		require.NoError(t, err)
		require.Len(t, queues, 1)
		require.Equal(t, "mine", queues[0].Name)
		names, err := h.QueuesInUse(t.Context(), c)
		require.NoError(t, err)
		require.ElementsMatch(t, []string{"mine", "mine-misspelled"}, names)
		s, err := h.System(t.Context(), c)
		require.NoError(t, err)
		require.Equal(t, []diagnosis.ReplicaInfo{{h.Options.Replica, 2, 2}}, s.Replicas)

		producer := h.Principal("p", "producer:*")
		for _, err := range []error{
			replicatest.ErrorOf(h.QueueStatus(t.Context(), c, "theirs")), replicatest.ErrorOf(h.QueueStatus(t.Context(), c, "theirs-misspelled")),
			replicatest.ErrorOf(h.CountedQueues(t.Context(), producer)), replicatest.ErrorOf(h.QueuesInUse(t.Context(), producer)), replicatest.ErrorOf(h.System(t.Context(), producer)),
		} {
			_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
		}
	})
}

func TestStatus_SystemReportsFailingMaintenance(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		sweepFails := func() bool {
			time.Sleep(time.Minute)
			s, err := h.System(t.Context(), access.Caller{})
			require.NoError(t, err)
			return slices.Contains(s.Warnings, `maintenance task "sweep" is failing; the server log has the cause`)
		}
		h.Store.Inject(faults.Sweep, faults.Fault{Err: storage.ErrUnavailable})
		require.True(t, sweepFails())
		h.Store.Clear()
		require.False(t, sweepFails())
	})
}
