package admin_test

import (
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func declareQueue(h *replicatest.Replica, d admin.Declaration) (admin.Declared, storage.Queue) {
	h.T.Helper()
	res, err := h.DeclareQueue(h.T.Context(), access.Caller{}, d)
	require.NoError(h.T, err)
	q, err := h.GetQueue(h.T.Context(), access.Caller{}, d.Name)
	require.NoError(h.T, err)
	return res, q
}

func TestI8DeclarationConfiguresAMissingOrImplicitQueueOnce(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	for _, name := range []string{"missing", "q"} {
		d := admin.Declaration{Name: name, MaxAttempts: new(int32(0)), MinBackoff: new(48 * time.Hour), Jitter: new(0.0), BlockOnDead: new(true)}
		want := h.Options.QueueDefaults
		want.MaxAttempts, want.Ordering = 0, storage.OrderingBlockOnDead
		want.Retry.Min, want.Retry.Max, want.Retry.Jitter = 48*time.Hour, 48*time.Hour, 0
		res, q := declareQueue(h, d)
		require.Equal(t, admin.Declared{Applied: true}, res)
		require.Equal(t, want, q.QueueSettings)

		res, _ = declareQueue(h, d)
		require.Zero(t, res)
		res, after := declareQueue(h, admin.Declaration{Name: name, MinBackoff: new(time.Second), BlockOnDead: new(false)})
		require.Equal(t, admin.Declared{Differences: []admin.Difference{{"min_backoff_ms", "1000", "172800000"}, {"block_on_dead", "false", "true"}}}, res)
		require.Equal(t, q, after)
	}
}

func TestI8DeclarationKeepsWhatAnOperatorChose(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	// Both queues end up with the default settings.
	_, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "created"})
	require.NoError(t, err)
	_, err = h.UpdateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q"}, []string{"max_messages"})
	require.NoError(t, err)
	for _, name := range []string{"created", "q"} {
		res, q := declareQueue(h, admin.Declaration{Name: name, MaxInFlight: new(int32(3)), DefaultLease: new(6 * 24 * time.Hour)})
		require.Equal(t, admin.Declared{Differences: []admin.Difference{{"default_lease_ms", "518400000", "30000"}, {"max_in_flight", "3", "0"}}}, res)
		require.Equal(t, h.Options.QueueDefaults, q.QueueSettings)
	}
}

func TestI8OneOfConcurrentDeclarationsApplies(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	for _, name := range []string{"missing", "q"} {
		var (
			wg      sync.WaitGroup
			applied atomic.Int32
		)
		for i := range int32(8) {
			wg.Go(func() {
				res, err := h.DeclareQueue(t.Context(), access.Caller{}, admin.Declaration{Name: name, MaxInFlight: new(i + 1)})
				if assert.NoError(t, err) && res.Applied {
					applied.Add(1)
				} else {
					assert.Len(t, res.Differences, 1)
				}
			})
		}
		wg.Wait()
		require.EqualValues(t, 1, applied.Load())
	}
}

// A queue with the default settings looks unconfigured until its creator's second write.
func TestI8CreatorOfADefaultQueueLearnsThatADeclarationOvertookIt(t *testing.T) {
	h := replicatest.New(t)
	overtake := func(name string) {
		h.Store.Inject(faults.UpdateQueue, faults.Fault{Times: 1, OnCall: func() {
			res, _ := declareQueue(h, admin.Declaration{Name: name, MaxInFlight: new(int32(3))})
			require.True(t, res.Applied)
		}})
	}
	overtake("declared")
	res, _ := declareQueue(h, admin.Declaration{Name: "declared", MaxInFlight: new(int32(0))})
	require.Equal(t, admin.Declared{Differences: []admin.Difference{{"max_in_flight", "0", "3"}}}, res)

	overtake("created")
	_, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "created"})
	_ = replicatest.RequireReason(t, err, api.ReasonQueueExists)
}

func TestI8DeclarationOfTheDefaultsFailsUnlessItIsRecorded(t *testing.T) {
	h := replicatest.New(t)
	h.Store.Inject(faults.UpdateQueue, faults.Fault{Times: 1, Refuse: true})
	_, err := h.DeclareQueue(t.Context(), access.Caller{}, admin.Declaration{Name: "q"})
	_ = replicatest.RequireReason(t, err, api.ReasonStorageUnavailable)
	res, _ := declareQueue(h, admin.Declaration{Name: "q"})
	require.True(t, res.Applied)
	res, _ = declareQueue(h, admin.Declaration{Name: "q", MaxInFlight: new(int32(3))})
	require.False(t, res.Applied)
}

func TestI8DeclarationCreatesAQueueThatIsDeletedMeanwhile(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	h.Store.Inject(faults.UpdateQueue, faults.Fault{Times: 1, OnCall: func() {
		_, err := h.DeleteQueue(t.Context(), access.Caller{}, "q", true)
		require.NoError(t, err)
	}})
	res, q := declareQueue(h, admin.Declaration{Name: "q", MaxInFlight: new(int32(3))})
	require.True(t, res.Applied)
	require.EqualValues(t, 3, q.MaxInFlight)
}

func TestI8DeclarationOnlyComparesIfTheServerCreatesNoQueues(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.CreateQueues = false })
	d := admin.Declaration{Name: "q", MaxInFlight: new(int32(3))}
	_, err := h.DeclareQueue(t.Context(), access.Caller{}, d)
	_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
	_, err = h.Store.CreateQueue(t.Context(), "q", h.Options.QueueDefaults, 0)
	require.NoError(t, err)
	res, _ := declareQueue(h, d)
	require.Equal(t, admin.Declared{Differences: []admin.Difference{{"max_in_flight", "3", "0"}}}, res)
}

func TestInvalidDeclarationNamesItsFieldAndCreatesNothing(t *testing.T) {
	h := replicatest.New(t)
	for field, d := range map[string]admin.Declaration{
		"max_attempts":     {MaxAttempts: new(int32(-1))},
		"min_backoff_ms":   {MinBackoff: new(time.Hour), MaxBackoff: new(time.Second)},
		"max_backoff_ms":   {MaxBackoff: new(time.Duration(0))},
		"jitter":           {Jitter: new(math.NaN())},
		"default_lease_ms": {DefaultLease: new(6 * 24 * time.Hour)},
	} {
		d.Name = "q"
		_, err := h.DeclareQueue(t.Context(), access.Caller{}, d)
		require.Equal(t, field, replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Violations[0].Field)
		_, err = h.GetQueue(t.Context(), access.Caller{}, "q")
		_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
	}
}
