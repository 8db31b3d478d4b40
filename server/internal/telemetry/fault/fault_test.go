package fault

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
)

func TestFault_NoticeDoesNotHideAnotherReplicasProblem(t *testing.T) {
	now := func() time.Time { return time.Unix(1000, 0) }
	held := NewTable(nil, "a", now)
	held.Raise(Fault{Cause: api.CauseDestinationFailing, Queue: "out", Description: "held", Notice: true})
	failing := NewTable(nil, "b", now)
	failing.Raise(Fault{Cause: api.CauseDestinationFailing, Queue: "out", Description: "failing"})

	for _, reports := range [][]Report{held.With([]Record{failing.record()}), failing.With([]Record{held.record()})} {
		require.Len(t, reports, 1)
		require.False(t, reports[0].Notice)
		require.Equal(t, "failing", reports[0].Description)
	}
}

func TestFault_IsPartialOnlyIfItIsOnEveryReplica(t *testing.T) {
	now := func() time.Time { return time.Unix(1000, 0) }
	some := NewTable(nil, "a", now)
	some.Raise(Fault{Cause: api.CauseDestinationFailing, Queue: "out", Partial: true})
	all := NewTable(nil, "b", now)
	all.Raise(Fault{Cause: api.CauseDestinationFailing, Queue: "out"})

	require.True(t, some.With(nil)[0].Partial)
	require.False(t, some.With([]Record{all.record()})[0].Partial)
	require.False(t, all.With([]Record{some.record()})[0].Partial)
}
