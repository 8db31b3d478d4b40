package broker

import (
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func (h *harness) declare(d Declaration) (Declared, storage.Queue) {
	h.t.Helper()
	res, err := h.DeclareQueue(h.t.Context(), Caller{}, d)
	require.NoError(h.t, err)
	q, err := h.GetQueue(h.t.Context(), Caller{}, d.Name)
	require.NoError(h.t, err)
	return res, q
}

func TestI8DeclarationConfiguresAMissingOrImplicitQueueOnce(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	for _, name := range []string{"missing", "q"} {
		d := Declaration{Name: name, MaxAttempts: new(int32(0)), MinBackoff: new(48 * time.Hour), Jitter: new(0.0), BlockOnDead: new(true)}
		want := h.env.cfg.QueueDefaults
		want.MaxAttempts, want.Ordering = 0, storage.OrderingBlockOnDead
		want.Retry.Min, want.Retry.Max, want.Retry.Jitter = 48*time.Hour, 48*time.Hour, 0
		res, q := h.declare(d)
		require.Equal(t, Declared{Applied: true}, res)
		require.Equal(t, want, q.QueueSettings)

		res, _ = h.declare(d)
		require.Zero(t, res)
		res, after := h.declare(Declaration{Name: name, MinBackoff: new(time.Second), BlockOnDead: new(false)})
		require.Equal(t, Declared{Differences: []Difference{{"min_backoff_ms", "1000", "172800000"}, {"block_on_dead", "false", "true"}}}, res)
		require.Equal(t, q, after)
	}
}

func TestI8DeclarationKeepsWhatAnOperatorChose(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	// Both queues end up with the default settings.
	_, err := h.CreateQueue(t.Context(), Caller{}, QueueSpec{Name: "created"})
	require.NoError(t, err)
	_, err = h.UpdateQueue(t.Context(), Caller{}, QueueSpec{Name: "q"}, []string{"max_messages"})
	require.NoError(t, err)
	for _, name := range []string{"created", "q"} {
		res, q := h.declare(Declaration{Name: name, MaxInFlight: new(int32(3)), DefaultLease: new(6 * 24 * time.Hour)})
		require.Equal(t, Declared{Differences: []Difference{{"default_lease_ms", "518400000", "30000"}, {"max_in_flight", "3", "0"}}}, res)
		require.Equal(t, h.env.cfg.QueueDefaults, q.QueueSettings)
	}
}

func TestI8OneOfConcurrentDeclarationsApplies(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	for _, name := range []string{"missing", "q"} {
		var (
			wg      sync.WaitGroup
			applied atomic.Int32
		)
		for i := range int32(8) {
			wg.Go(func() {
				res, err := h.DeclareQueue(t.Context(), Caller{}, Declaration{Name: name, MaxInFlight: new(i + 1)})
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
	h := newHarness(t)
	overtake := func(name string) {
		h.faults.Inject(faults.UpdateQueue, faults.Fault{Times: 1, OnCall: func() {
			res, _ := h.declare(Declaration{Name: name, MaxInFlight: new(int32(3))})
			require.True(t, res.Applied)
		}})
	}
	overtake("declared")
	res, _ := h.declare(Declaration{Name: "declared", MaxInFlight: new(int32(0))})
	require.Equal(t, Declared{Differences: []Difference{{"max_in_flight", "0", "3"}}}, res)

	overtake("created")
	_, err := h.CreateQueue(t.Context(), Caller{}, QueueSpec{Name: "created"})
	_ = requireReason(t, err, ReasonQueueExists)
}

func TestI8DeclarationOfTheDefaultsFailsUnlessItIsRecorded(t *testing.T) {
	h := newHarness(t)
	h.faults.Inject(faults.UpdateQueue, faults.Fault{Times: 1, Refuse: true})
	_, err := h.DeclareQueue(t.Context(), Caller{}, Declaration{Name: "q"})
	_ = requireReason(t, err, ReasonStorageUnavailable)
	res, _ := h.declare(Declaration{Name: "q"})
	require.True(t, res.Applied)
	res, _ = h.declare(Declaration{Name: "q", MaxInFlight: new(int32(3))})
	require.False(t, res.Applied)
}

func TestI8DeclarationCreatesAQueueThatIsDeletedMeanwhile(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	h.faults.Inject(faults.UpdateQueue, faults.Fault{Times: 1, OnCall: func() {
		_, err := h.DeleteQueue(t.Context(), Caller{}, "q", true)
		require.NoError(t, err)
	}})
	res, q := h.declare(Declaration{Name: "q", MaxInFlight: new(int32(3))})
	require.True(t, res.Applied)
	require.EqualValues(t, 3, q.MaxInFlight)
}

func TestI8DeclarationOnlyComparesIfTheServerCreatesNoQueues(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.CreateQueues = false })
	d := Declaration{Name: "q", MaxInFlight: new(int32(3))}
	_, err := h.DeclareQueue(t.Context(), Caller{}, d)
	_ = requireReason(t, err, ReasonQueueNotFound)
	_, err = h.faults.CreateQueue(t.Context(), "q", h.env.cfg.QueueDefaults, 0)
	require.NoError(t, err)
	res, _ := h.declare(d)
	require.Equal(t, Declared{Differences: []Difference{{"max_in_flight", "3", "0"}}}, res)
}

func TestInvalidDeclarationNamesItsFieldAndCreatesNothing(t *testing.T) {
	h := newHarness(t)
	for field, d := range map[string]Declaration{
		"max_attempts":     {MaxAttempts: new(int32(-1))},
		"min_backoff_ms":   {MinBackoff: new(time.Hour), MaxBackoff: new(time.Second)},
		"max_backoff_ms":   {MaxBackoff: new(time.Duration(0))},
		"jitter":           {Jitter: new(math.NaN())},
		"default_lease_ms": {DefaultLease: new(6 * 24 * time.Hour)},
	} {
		d.Name = "q"
		_, err := h.DeclareQueue(t.Context(), Caller{}, d)
		require.Equal(t, field, requireReason(t, err, ReasonInvalidArgument).Violations[0].Field)
		_, err = h.GetQueue(t.Context(), Caller{}, "q")
		_ = requireReason(t, err, ReasonQueueNotFound)
	}
}
