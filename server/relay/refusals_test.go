package relay

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// accept sends a webhook whose body and delivery id are id, and requires that the source stores it.
func (r *testReplica) accept(id string) {
	r.t.Helper()
	status, err := r.source("in").Accept(r.t.Context(), &Event{DeliveryID: id, Body: []byte(id)})
	require.NoError(r.t, err)
	require.Equal(r.t, StatusStored, status)
}

// refusing reports whether the explanation of the queue "in" has a problem with its source.
func (r *testReplica) refusing() bool {
	r.t.Helper()
	return r.findingOf("in", api.CauseSourceRejecting).Problem
}

func (r *testReplica) forge() {
	r.source("in").ReportUnverified(r.t.Context(), CodeUnauthenticated, errors.New("wrong signature"))
}

func (r *testReplica) sendUnsigned() {
	r.source("in").ReportUnverified(r.t.Context(), CodeUnauthenticated, ErrAnonymous)
}

func TestRefusals_SustainedRefusalsAreAProblem(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		other := startReplica(t, r.store.Store, `{}`)
		for i := range 4 {
			require.False(t, other.refusing(), "the sender may retry")
			r.store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
			_, err := r.source("in").Accept(t.Context(), &Event{DeliveryID: "refused"})
			require.Error(t, err)
			r.store.Clear(faults.Enqueue)
			r.accept(strconv.Itoa(i))
			advance(10 * time.Second)
		}
		require.True(t, other.refusing(), "although other events were stored")
		require.Contains(t, other.findingOf("in", api.CauseSourceRejecting).Description, "4 verified requests")
		require.Contains(t, other.problemSeries(), "source_rejecting in")
		advance(refusalLasts)
		require.Zero(t, other.findingOf("in", api.CauseSourceRejecting))
	})
}

func TestRefusals_OneOversizedEventIsAProblem(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		r.source("in").ReportUnverified(t.Context(), CodeTooLarge, errors.New("too large"))
		require.Zero(t, r.findingOf("in", api.CauseSourceRejecting))
		r.source("in").ReportRefused(t.Context(), CodeTooLarge, errors.New("too large"))
		r.accept("small")
		require.True(t, r.refusing())
	})
}

func TestRefusals_BriefRefusalsAreOnlyNoted(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		for range 2 {
			for range 20 {
				r.source("in").ReportRefused(t.Context(), "rate_limited", errors.New("too fast"))
				advance(time.Second)
			}
			require.Empty(t, r.problemSeries())
			require.Contains(t, r.findingOf("in", api.CauseSourceRejecting).Description, "20 verified requests")
			advance(refusalLasts)
		}
	})
}

func TestRefusals_UnverifiedRequestsAreAProblemOnlyWhileNothingVerifies(t *testing.T) {
	for _, interval := range []time.Duration{15 * time.Second, 20 * time.Minute} {
		withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
			for i := range 4 {
				r.forge()
				require.Zero(t, r.findingOf("in", api.CauseSourceRejecting))
				r.accept(strconv.Itoa(i))
				advance(interval)
			}
			for range 3 {
				require.False(t, r.refusing())
				advance(interval)
				r.forge()
			}
			require.True(t, r.refusing())
			require.Contains(t, r.findingOf("in", api.CauseSourceRejecting).Description, "wrong signature")
			r.accept("last")
			require.Zero(t, r.findingOf("in", api.CauseSourceRejecting))
		})
	}
}

func TestRefusals_UnsignedRequestsAreAProblemOnlyWithoutPauses(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		for _, interval := range []time.Duration{5 * time.Minute, 10 * time.Second} {
			for range 6 {
				advance(interval)
				r.sendUnsigned()
			}
			require.Equal(t, interval < time.Minute, r.refusing())
			require.NotZero(t, r.findingOf("in", api.CauseSourceRejecting))
		}
	})
}

func TestRefusals_OneSignedRequestDoesNotMakeUnsignedOnesAProblem(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		r.forge()
		for range 3 {
			advance(5 * time.Minute)
			r.sendUnsigned()
			require.False(t, r.refusing())
		}
	})
}

// With a wrong verify.header, every genuine request looks unsigned.
func TestRefusals_UnsignedRequestAfterAPauseNeitherEndsNorExtendsAProblem(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		burst := func() {
			for range 4 {
				advance(10 * time.Second)
				r.sendUnsigned()
			}
			require.True(t, r.refusing())
		}
		burst()
		for _, want := range []bool{true, true, false} {
			advance(6 * time.Minute)
			r.sendUnsigned()
			require.Equal(t, want, r.refusing())
		}

		burst()
		r.accept("1")
		r.sendUnsigned()
		advance(time.Minute)
		r.sendUnsigned()
		require.False(t, r.refusing())
		require.NotZero(t, r.findingOf("in", api.CauseSourceRejecting))
	})
}

func TestRefusals_UnverifiedRequestsAreNoProblemWhileAnotherReplicaVerifies(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		other := startReplica(t, r.store.Store, correctedSource)
		for i := range 12 {
			r.forge()
			other.accept(strconv.Itoa(i))
			advance(10 * time.Second)
			require.False(t, r.refusing())
		}
		for range 8 {
			r.forge()
			advance(10 * time.Second)
		}
		require.True(t, r.refusing())
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`{}`)))
		require.False(t, r.refusing(), "the source was removed")
	})
}

func TestRefusals_ConsumerThatCannotStoreIsAProblem(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		for _, outage := range []time.Duration{20 * time.Second, 5 * time.Minute} {
			r.store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
			stored := make(chan error, 1)
			go func() { stored <- r.source("in").Store(t.Context(), events(outage.String())) }()
			advance(outage)
			require.Equal(t, outage > time.Minute, r.refusing())
			r.store.Clear(faults.Enqueue)
			require.NoError(t, <-stored)
			require.Zero(t, r.findingOf("in", api.CauseSourceRejecting))
		}
	})
}
