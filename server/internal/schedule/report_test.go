package schedule_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

func TestReport_FloodOfFaultsHidesNoOthers(t *testing.T) {
	for name, queues := range map[string]int{"one queue": 1, "many queues": 1100} {
		t.Run(name, func(t *testing.T) {
			replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
				a.Fill("q", 0)
				fail := func(owner, queue string, id int) {
					var d schedule.Definition
					d.Name, d.Queue, d.Owner.Name = strings.Repeat("s", 200), queue, owner
					b.TrackAttempt(fmt.Sprint(id), d, storage.ErrUnavailable)
				}
				for range 2 {
					for i := range 1100 {
						fail("noisy", fmt.Sprint("noisy-", i%queues), i)
					}
					time.Sleep(time.Second)
					fail("quiet", "q", -1)
					b.Faults.Raise(fault.Fault{Cause: api.CauseDestinationFailing, Subject: "destination d", Queue: "q"})
					time.Sleep(fault.UsualGrace + 5*time.Second)
				}
				x, err := a.ExplainQueue(t.Context(), access.Caller{}, "q")
				require.NoError(t, err)
				found := x.Findings
				require.Len(t, found, 2)
				require.Equal(t, []api.QueueCause{api.CauseDestinationFailing, api.CauseScheduleMissed}, []api.QueueCause{found[0].Cause, found[1].Cause})
			})
		})
	}
}
