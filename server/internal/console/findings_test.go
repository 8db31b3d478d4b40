package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
)

func TestOverviewListsAProblemOfAWholeReplicaOnce(t *testing.T) {
	reload := broker.QueueFinding{Cause: broker.CauseReloadFailed, Problem: true}
	noWorkers := broker.QueueFinding{Cause: broker.CauseNoWorkers, Problem: true}
	queues := []monitor.QueueSummary{
		{Name: "a", Findings: []broker.QueueFinding{noWorkers, reload}},
		{Name: "b", Findings: []broker.QueueFinding{reload}},
		{Name: "c", Findings: []broker.QueueFinding{reload, noWorkers}},
		{Name: "d", Findings: []broker.QueueFinding{noWorkers, reload}},
	}
	problems, got := (&request{}).Problems(queues, 3), []string{}
	for i := range problems {
		got = append(got, problems[i].Queue+": "+problems[i].Title)
	}
	require.Equal(t, []string{": Reload failed", "a: No workers", "c: No workers"}, got)
}
