package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
)

func TestFindings_OverviewListsAProblemOfAWholeReplicaOnce(t *testing.T) {
	reload := diagnosis.QueueFinding{Cause: api.CauseReloadFailed, Problem: true}
	noWorkers := diagnosis.QueueFinding{Cause: api.CauseNoWorkers, Problem: true}
	queues := []monitor.QueueSummary{
		{Name: "a", Findings: []diagnosis.QueueFinding{noWorkers, reload}},
		{Name: "b", Findings: []diagnosis.QueueFinding{reload}},
		{Name: "c", Findings: []diagnosis.QueueFinding{reload, noWorkers}},
		{Name: "d", Findings: []diagnosis.QueueFinding{noWorkers, reload}},
	}
	problems, got := (&request{}).Problems(queues, 3), []string{}
	for i := range problems {
		got = append(got, problems[i].Queue+": "+problems[i].Title)
	}
	require.Equal(t, []string{": Reload failed", "a: No workers", "c: No workers"}, got)
}
