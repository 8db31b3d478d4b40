package diagnosis_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

func TestExplain_ReportsALaggingOrderingKey(t *testing.T) {
	withVirtualStore(t, replicatest.LongWaits, func(t *testing.T, h *replicatest.Replica) {
		s := flowScene{h}
		s.enqueue(slices.Repeat([]storage.NewMessage{{Queue: "q", OrderingKey: "k", GroupKey: "g"}}, 10)...)
		completeAfter := func(d time.Duration) {
			m := h.Poll("q", "w", 1)[0]
			time.Sleep(d)
			require.NoError(t, h.Apply(replicatest.Complete(m)))
		}
		completeAfter(20 * time.Second)
		f := s.findings()[0]
		require.Contains(t, f.Description, `ordering key "k" has been due for 20s. The queue has 8 blocked messages.`)
		require.False(t, f.Problem)

		completeAfter(10 * time.Minute)
		f = s.findings()[0]
		require.Contains(t, f.Description, "due for 10m20s")
		require.True(t, f.Problem)
		require.InDelta(t, 620, h.Scrape()["queue_oldest_due_age_seconds q"], 1)
	})
}
