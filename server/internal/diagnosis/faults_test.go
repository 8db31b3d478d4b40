package diagnosis_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// problemsOf returns the problems that ExplainQueue finds in queue "q".
func problemsOf(h *replicatest.Replica, c access.Caller) (found []diagnosis.QueueFinding) {
	h.T.Helper()
	x, err := h.ExplainQueue(h.T.Context(), c, "q")
	require.NoError(h.T, err)
	for _, f := range x.Findings {
		if f.Problem {
			found = append(found, f)
		}
	}
	return found
}

func withFaultQueue(t *testing.T, test func(t *testing.T, a, b *replicatest.Replica)) {
	t.Helper()
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		_, err := a.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q"})
		require.NoError(t, err)
		test(t, a, b)
	})
}

func failingPeer() fault.Fault {
	return fault.Fault{Cause: api.CauseDestinationFailing, Queue: "q", Subject: "peer", Description: "It fails.", Command: "fix", Grace: fault.UsualGrace}
}

func TestFaults_EveryReplicaNamesAFaultUntilItIsCleared(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Faults.Raise(failingPeer())
		time.Sleep(5 * time.Minute)
		want := []diagnosis.QueueFinding{{Cause: api.CauseDestinationFailing, Problem: true, Command: "fix", Description: "It fails. This began 5m0s ago on replica b."}}
		require.Equal(t, want, problemsOf(a, access.Caller{}))
		require.Equal(t, want, problemsOf(b, access.Caller{}))

		a.Faults.Raise(failingPeer())
		time.Sleep(time.Minute)
		want[0].Description = "It fails. This began 6m0s ago on replicas a and b."
		require.Equal(t, want, problemsOf(a, access.Caller{}))

		a.Faults.Clear(api.CauseDestinationFailing, "peer")
		b.Faults.Clear(api.CauseDestinationFailing, "peer")
		time.Sleep(5 * time.Second)
		require.Empty(t, problemsOf(a, access.Caller{}))
		writes := b.Store.Calls(faults.PutRecord)
		time.Sleep(55 * time.Second)
		require.Equal(t, writes, b.Store.Calls(faults.PutRecord), "a healthy replica writes nothing")
		past, err := a.ListFaults(t.Context(), access.Caller{})
		require.NoError(t, err)
		require.Len(t, past, 1)
		require.Equal(t, fault.Report{Fault: past[0].Fault, Replicas: []string{"a", "b"}, Began: 7 * time.Minute, Ended: time.Minute}, past[0])
	})
}

func TestFaults_BlipIsNeitherReportedNorWritten(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		once := failingPeer()
		once.Subject, once.Lasts = "once", time.Minute
		b.Faults.Raise(once)
		for range 3 {
			b.Faults.Raise(failingPeer())
			time.Sleep(fault.UsualGrace - time.Second)
			require.Empty(t, problemsOf(b, access.Caller{}))
			b.Faults.Clear(api.CauseDestinationFailing, "peer")
		}
		require.Zero(t, a.Store.Calls(faults.PutRecord)+b.Store.Calls(faults.PutRecord))
	})
}

func TestFaults_OfASilentReplicaEnd(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Faults.Raise(failingPeer())
		b.Faults.Raise(fault.Fault{Cause: api.CauseQueueFull, Queue: "q", Subject: "event", Lasts: 3 * time.Minute})
		time.Sleep(time.Minute)
		require.Len(t, problemsOf(a, access.Caller{}), 2)
		b.Store.Inject(faults.PutRecord, faults.Fault{Err: storage.ErrUnavailable})
		time.Sleep(time.Minute)
		require.Len(t, problemsOf(a, access.Caller{}), 1, "a fault with a fixed duration outlives its replica")
		time.Sleep(time.Minute + time.Second)
		require.Empty(t, problemsOf(a, access.Caller{}))
		require.Len(t, problemsOf(b, access.Caller{}), 1)
	})
}

func TestFaults_TenantSeesNoFaultOrConfigurationOfOthers(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Faults.Raise(fault.Fault{Cause: api.CauseDestinationFailing, Queue: "theirs", Subject: "theirs", Description: "Theirs fails."})
		b.Faults.Raise(fault.Fault{Cause: api.CauseQueueFull, Subject: "file", Description: "The file is invalid.", Detail: "See theirs."})
		time.Sleep(5 * time.Second)
		tenant := access.Caller{Principal: &auth.Principal{Name: "t", Grants: []auth.Grant{{Role: auth.Admin, Pattern: "q*"}}}}
		found := problemsOf(a, tenant)
		require.Len(t, found, 1)
		require.Equal(t, "The file is invalid. This began 5s ago on replica b.", found[0].Description)
		require.Contains(t, problemsOf(a, access.Caller{})[0].Description, "See theirs.")
		list, err := a.ListFaults(t.Context(), tenant)
		require.NoError(t, err)
		require.Len(t, list, 1)
		require.Empty(t, list[0].Detail)
		status, err := a.QueueStatus(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		require.NotContains(t, status.Findings[0].Description, "theirs", "the console shares this result among its users")
	})
}

func TestFaults_StoredScheduleThatCannotEnqueue(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.StoreSchedule(schedule.Spec{Queue: "q", Name: "s", Every: time.Minute})
		outage := func(seconds int, replicas ...*replicatest.Replica) {
			for _, h := range replicas {
				h.Store.Inject(faults.Enqueue, faults.Fault{Err: storage.ErrUnavailable})
			}
			replicatest.Pass(seconds)
		}
		repair := func() {
			a.Store.Clear()
			b.Store.Clear()
			replicatest.Pass(15)
		}
		missed := func() (texts []string) {
			for _, f := range problemsOf(a, access.Caller{}) {
				if f.Cause == api.CauseScheduleMissed {
					texts = append(texts, f.Description)
				}
			}
			return texts
		}
		outage(80, a, b)
		require.Empty(t, missed(), "a tick that is 20 s late")
		repair()

		outage(300, b)
		require.Regexp(t, `^Schedule "s" is overdue.* on replica b\.$`, missed()[0])
		repair()
		require.Empty(t, missed(), "the other replica enqueued every tick")

		outage(300, a, b)
		repair()
		require.Len(t, missed(), 1)
		require.Contains(t, missed()[0], `Schedule "s" missed its run at 2000-01-01T00:10:00Z`)
		time.Sleep(15 * time.Minute)
		require.Empty(t, missed())
	})
}

func TestFaults_QueueThatAStageCannotCreateIsExplained(t *testing.T) {
	h := replicatest.New(t)
	h.Faults.Raise(fault.Fault{Cause: api.CauseStageDisabled, Queue: "q", Subject: "source q"})
	require.Equal(t, api.CauseStageDisabled, problemsOf(h, access.Caller{})[0].Cause)
}

func TestFaults_EndedFaultQuotesNoError(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Faults.Raise(fault.Fault{Cause: api.CauseDestinationFailing, Queue: "q", Subject: "peer", Description: "No user Ada.", Summary: "It failed."})
		b.Faults.Clear(api.CauseDestinationFailing, "peer")
		replicatest.Pass(5)
		ended, err := a.ListFaults(t.Context(), access.Caller{})
		require.NoError(t, err)
		require.Len(t, ended, 1)
		require.Equal(t, "It failed.", ended[0].Description)
	})
}
