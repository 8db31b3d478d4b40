package diagnosis_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

const storageFailing = "storage_failing " // the series has no queue

// forAMinute calls step every five seconds.
func forAMinute(step func()) {
	for range 12 {
		step()
		time.Sleep(5 * time.Second)
	}
}

// failOnce makes a request whose storage call fails with err, and then one whose call succeeds if
// alsoSucceed is set.
func failOnce(h *replicatest.Replica, method faults.Method, err error, alsoSucceed bool) {
	h.T.Helper()
	var request func() error
	switch method {
	case faults.Enqueue:
		request = func() error { return h.Send(access.Caller{}, "q", 1) }
	case faults.Claim:
		request = func() error {
			return replicatest.ErrorOf(h.Claim(h.T.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q"}))
		}
	default:
		h.Add(1)
		completion := replicatest.Complete(h.Take())
		request = func() error { return h.Apply(completion) }
	}
	h.Store.Inject(method, faults.Fault{Err: fmt.Errorf("secret: %w", err)})
	require.Error(h.T, request())
	h.Store.Clear()
	if alsoSucceed {
		time.Sleep(time.Second)
		require.NoError(h.T, request())
	}
}

func TestStorage_FailingCallsAreTheFirstFindingUntilTheRepair(t *testing.T) {
	diskFull := errors.Join(storage.ErrUnavailable, storage.ErrDiskFull)
	for _, tc := range []struct {
		method      faults.Method
		err         error
		alsoSucceed bool
		want        string
	}{
		{faults.Enqueue, storage.ErrRefused, false, "enqueues. The replica's log"},
		{faults.Enqueue, diskFull, true, "enqueues. Its disk is full"},
		{faults.Claim, storage.ErrRefused, true, "claims. The replica's log"},
		{faults.Settle, storage.ErrUnavailable, false, "settlements. The replica's log"},
		{faults.Settle, storage.ErrReadOnly, true, "settlements. It does not accept writes"},
	} {
		t.Run(tc.want, func(t *testing.T) {
			withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
				b.Faults.Raise(failingPeer()) // would otherwise come first
				forAMinute(func() { failOnce(b, tc.method, tc.err, tc.alsoSucceed) })
				first := problemsOf(a, access.Caller{})[0]
				require.Equal(t, api.CauseStorageFailing, first.Cause)
				require.Contains(t, first.Description, tc.want)
				require.NotContains(t, first.Description, "secret")
				require.Contains(t, exported(a), storageFailing)
				system, err := a.System(t.Context(), access.Caller{})
				require.NoError(t, err)
				require.Contains(t, fmt.Sprint(system.Warnings), tc.want)

				time.Sleep(time.Minute)
				require.NotEqual(t, api.CauseStorageFailing, problemsOf(a, access.Caller{})[0].Cause)
				require.NotContains(t, exported(a), storageFailing)
			})
		})
	}
}

func TestStorage_FailingClaimsAreNotBlamedOnTheWorkers(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, _ *replicatest.Replica) {
		a.Add(1)
		forAMinute(func() { failOnce(a, faults.Claim, storage.ErrRefused, false) })
		found := problemsOf(a, access.Caller{})
		require.Len(t, found, 1)
		require.Equal(t, api.CauseStorageFailing, found[0].Cause)
	})
}

func TestStorage_RefusedMessageAmongHealthyTrafficRaisesNothing(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, _ *replicatest.Replica) {
		forAMinute(func() {
			failOnce(a, faults.Enqueue, storage.ErrRefused, true)
			failOnce(a, faults.Settle, storage.ErrRefused, true)
			failOnce(a, faults.Claim, storage.ErrLocked, true)
		})
		currentOrEnded, err := a.ListFaults(t.Context(), access.Caller{})
		require.NoError(t, err)
		require.Empty(t, currentOrEnded)
	})
}

func TestStorage_LostRacesRaiseNothing(t *testing.T) {
	for _, method := range []faults.Method{faults.Enqueue, faults.Claim, faults.Settle} {
		t.Run(fmt.Sprint(method), func(t *testing.T) {
			withFaultQueue(t, func(t *testing.T, a, _ *replicatest.Replica) {
				forAMinute(func() { failOnce(a, method, storage.ErrLostRace, false) })

				currentOrEnded, err := a.ListFaults(t.Context(), access.Caller{})
				require.NoError(t, err)
				require.Empty(t, currentOrEnded)
			})
		})
	}
}

func TestStorage_DeliveryEndsTheFaultOfClaimsUnlessWritesAreRefused(t *testing.T) {
	for _, tc := range []struct {
		name     string
		err      error
		reported bool
	}{
		{"broken connection", storage.ErrOutcomeUnknown, false},
		{"full disk", errors.Join(storage.ErrUnavailable, storage.ErrDiskFull), true},
		{"read-only", storage.ErrReadOnly, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withFaultQueue(t, func(t *testing.T, a, _ *replicatest.Replica) {
				forAMinute(func() {
					failOnce(a, faults.Claim, tc.err, false)
					time.Sleep(time.Second)
					a.Add(1)
					require.NoError(t, a.Apply(replicatest.Complete(a.Take())))
				})

				currentOrEnded, err := a.ListFaults(t.Context(), access.Caller{})
				require.NoError(t, err)
				require.Equal(t, tc.reported, len(currentOrEnded) > 0, "%v", currentOrEnded)
			})
		})
	}
}
