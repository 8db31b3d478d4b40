package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// problemsOf returns the problems that ExplainQueue finds in queue "q".
func (h *harness) problemsOf(c Caller) (found []QueueFinding) {
	h.t.Helper()
	x, err := h.ExplainQueue(h.t.Context(), c, "q")
	require.NoError(h.t, err)
	for _, f := range x.Findings {
		if f.Problem {
			found = append(found, f)
		}
	}
	return found
}

func withFaultQueue(t *testing.T, test func(t *testing.T, a, b *harness)) {
	t.Helper()
	withReplicas(t, func(t *testing.T, a, b *harness) {
		_, err := a.CreateQueue(t.Context(), Caller{}, QueueSpec{Name: "q"})
		require.NoError(t, err)
		test(t, a, b)
	})
}

func failingPeer() Fault {
	return Fault{Cause: CauseDestinationFailing, Queue: "q", Subject: "peer", Description: "It fails.", Command: "fix", Grace: FaultGrace}
}

func TestM10EveryReplicaNamesAFaultUntilItIsCleared(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.RaiseFault(failingPeer())
		time.Sleep(5 * time.Minute)
		want := []QueueFinding{{Cause: CauseDestinationFailing, Problem: true, Command: "fix", Description: "It fails. This began 5m0s ago on replica b."}}
		require.Equal(t, want, a.problemsOf(Caller{}))
		require.Equal(t, want, b.problemsOf(Caller{}))

		a.RaiseFault(failingPeer())
		time.Sleep(time.Minute)
		want[0].Description = "It fails. This began 6m0s ago on replicas a and b."
		require.Equal(t, want, a.problemsOf(Caller{}))

		a.ClearFault(CauseDestinationFailing, "peer")
		b.ClearFault(CauseDestinationFailing, "peer")
		time.Sleep(5 * time.Second)
		require.Empty(t, a.problemsOf(Caller{}))
		writes := b.faults.Calls(faults.PutRecord)
		time.Sleep(55 * time.Second)
		require.Equal(t, writes, b.faults.Calls(faults.PutRecord), "a healthy replica writes nothing")
		past, err := a.Faults(t.Context(), Caller{})
		require.NoError(t, err)
		require.Len(t, past, 1)
		require.Equal(t, FaultReport{Fault: past[0].Fault, Replicas: []string{"a", "b"}, Began: 7 * time.Minute, Ended: time.Minute}, past[0])
	})
}

func TestM10BlipIsNeitherReportedNorWritten(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		once := failingPeer()
		once.Subject, once.Lasts = "once", time.Minute
		b.RaiseFault(once)
		for range 3 {
			b.RaiseFault(failingPeer())
			time.Sleep(FaultGrace - time.Second)
			require.Empty(t, b.problemsOf(Caller{}))
			b.ClearFault(CauseDestinationFailing, "peer")
		}
		require.Zero(t, a.faults.Calls(faults.PutRecord)+b.faults.Calls(faults.PutRecord))
	})
}

func TestM10FaultsOfASilentReplicaEnd(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.RaiseFault(failingPeer())
		b.RaiseFault(Fault{Cause: CauseQueueFull, Queue: "q", Subject: "event", Lasts: 3 * time.Minute})
		time.Sleep(time.Minute)
		require.Len(t, a.problemsOf(Caller{}), 2)
		b.faults.Inject(faults.PutRecord, faults.Fault{Err: storage.ErrUnavailable})
		time.Sleep(time.Minute)
		require.Len(t, a.problemsOf(Caller{}), 1, "a fault with a fixed duration outlives its replica")
		time.Sleep(time.Minute + time.Second)
		require.Empty(t, a.problemsOf(Caller{}))
		require.Len(t, b.problemsOf(Caller{}), 1)
	})
}

func TestM10TenantSeesNoFaultOrConfigurationOfOthers(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.RaiseFault(Fault{Cause: CauseDestinationFailing, Queue: "theirs", Subject: "theirs", Description: "Theirs fails."})
		b.RaiseFault(Fault{Cause: CauseQueueFull, Subject: "file", Description: "The file is invalid.", Detail: "See theirs."})
		time.Sleep(5 * time.Second)
		tenant := Caller{Principal: &auth.Principal{Name: "t", Grants: []auth.Grant{{Role: auth.Admin, Pattern: "q*"}}}}
		found := a.problemsOf(tenant)
		require.Len(t, found, 1)
		require.Equal(t, "The file is invalid. This began 5s ago on replica b.", found[0].Description)
		require.Contains(t, a.problemsOf(Caller{})[0].Description, "See theirs.")
		list, err := a.Faults(t.Context(), tenant)
		require.NoError(t, err)
		require.Len(t, list, 1)
		require.Empty(t, list[0].Detail)
		status, err := a.QueueStatus(t.Context(), Caller{}, "q")
		require.NoError(t, err)
		require.NotContains(t, status.Findings[0].Description, "theirs", "the console shares this result among its users")
	})
}

func TestM10StoredScheduleThatCannotEnqueue(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		a.putSchedule(ScheduleSpec{Queue: "q", Name: "s", Every: time.Minute})
		outage := func(seconds int, replicas ...*harness) {
			for _, h := range replicas {
				h.faults.Inject(faults.Enqueue, faults.Fault{Err: storage.ErrUnavailable})
			}
			pass(seconds)
		}
		repair := func() {
			a.faults.Clear()
			b.faults.Clear()
			pass(15)
		}
		missed := func() (texts []string) {
			for _, f := range a.problemsOf(Caller{}) {
				if f.Cause == CauseScheduleMissed {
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
		time.Sleep(missedFor)
		require.Empty(t, missed())
	})
}

func TestM10QueueThatAStageCannotCreateIsExplained(t *testing.T) {
	h := newHarness(t)
	h.RaiseFault(Fault{Cause: CauseStageDisabled, Queue: "q", Subject: "source q"})
	require.Equal(t, CauseStageDisabled, h.problemsOf(Caller{})[0].Cause)
}

func TestM10FloodOfFaultsHidesNoOthers(t *testing.T) {
	for name, queues := range map[string]int{"one queue": 1, "many queues": 1100} {
		t.Run(name, func(t *testing.T) {
			withFaultQueue(t, func(t *testing.T, a, b *harness) {
				fail := func(owner, queue string, id int) {
					d := schedule.Definition{ID: fmt.Sprint(id), Version: 1}
					d.Name, d.Queue, d.Owner.Name = strings.Repeat("s", 200), queue, owner
					b.trackAttempt(&d, storage.ErrUnavailable)
				}
				for range 2 {
					for i := range 1100 {
						fail("noisy", fmt.Sprint("noisy-", i%queues), i)
					}
					time.Sleep(time.Second)
					fail("quiet", "q", -1)
					b.RaiseFault(failingPeer())
					time.Sleep(FaultGrace + 5*time.Second)
				}
				found := a.problemsOf(Caller{})
				require.Len(t, found, 2)
				require.Equal(t, []QueueCause{CauseDestinationFailing, CauseScheduleMissed}, []QueueCause{found[0].Cause, found[1].Cause})
			})
		})
	}
}
