package admin_test

import (
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func declareQueue(h *replicatest.Replica, name string, s api.Settings) admin.Declared {
	h.T.Helper()
	res, err := h.DeclareQueue(h.T.Context(), access.Caller{}, name, s)
	require.NoError(h.T, err)
	return res
}

func updateQueue(h *replicatest.Replica, s api.Settings, reset ...string) storage.Queue {
	h.T.Helper()
	q, err := h.UpdateQueue(h.T.Context(), access.Caller{}, api.QueueSpec{Name: "q", Settings: s}, reset...)
	require.NoError(h.T, err)
	return q
}

// values returns the settings of q without their owners.
func values(q storage.Queue) storage.QueueSettings {
	q.Owners = ""
	return q.QueueSettings
}

func TestDeclare_DeclarationReplacesTheEarlierOne(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	for _, name := range []string{"missing", "q"} {
		d := api.Settings{MaxAttempts: new(int32(0)), MinBackoff: new(48 * time.Hour), Jitter: new(0.0), Ordering: new(storage.OrderingBlockOnDead)}
		want := h.Options.QueueDefaults
		want.MaxAttempts = 0
		want.Ordering = storage.OrderingBlockOnDead
		want.Retry = storage.RetryPolicy{Min: 48 * time.Hour, Max: 48 * time.Hour, Multiplier: want.Retry.Multiplier}
		first := declareQueue(h, name, d)
		require.True(t, first.Applied)
		require.Empty(t, first.Differences)
		require.Equal(t, want, values(first.Queue))
		require.Equal(t, admin.Declared{Queue: first.Queue}, declareQueue(h, name, d), "a repetition writes nothing")

		want = h.Options.QueueDefaults
		want.MaxAttempts = 1
		require.Equal(t, want, values(declareQueue(h, name, api.Settings{MaxAttempts: new(int32(1))}).Queue))
	}
}

func TestDeclare_OperatorBeatsADeclarationUntilTheSettingIsReset(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	updateQueue(h, api.Settings{MaxInFlight: new(int32(0)), Ordering: new(storage.OrderingSkipDead)}) // the current values
	res := declareQueue(h, "q", api.Settings{MaxAttempts: new(int32(2)), MaxInFlight: new(int32(3)), Ordering: new(storage.OrderingBlockOnDead)})
	require.Equal(t, []api.Difference{
		{Field: "max_in_flight", Declared: "3", Stored: "0"},
		{Field: "block_on_dead", Declared: "true", Stored: "false"},
	}, res.Differences)
	require.EqualValues(t, 2, res.Queue.MaxAttempts)

	updateQueue(h, api.Settings{MaxMessages: new(int64(5))})
	q := updateQueue(h, api.Settings{}, "max_in_flight", "max_messages")
	require.EqualValues(t, 3, q.MaxInFlight)
	require.Zero(t, q.MaxMessages)
	require.Subset(t, api.OwnersOf(&q.QueueSettings), map[string]api.Owner{
		"max_in_flight": api.OwnerDeclaration, "max_messages": api.OwnerDefault, "ordering_mode": api.OwnerOperator,
	})
}

func TestDeclare_EditedResponseGivesTheOperatorOnlyWhatChanged(t *testing.T) {
	h := replicatest.New(t)
	q := declareQueue(h, "q", api.Settings{MaxAttempts: new(int32(2)), MaxInFlight: new(int32(3))}).Queue
	owners := api.OwnersOf(&q.QueueSettings)
	spec := api.QueueSpec{Name: "copy", Settings: api.Pick(&q.QueueSettings, slices.Collect(maps.Keys(owners))...), Owners: maps.Clone(owners)}
	copied, err := h.CreateQueue(t.Context(), access.Caller{}, spec)
	require.NoError(t, err)
	require.Equal(t, q.QueueSettings, copied.QueueSettings)

	spec.Settings.MaxAttempts = new(int32(7))
	q, err = h.UpdateQueue(t.Context(), access.Caller{}, spec)
	require.NoError(t, err)
	require.EqualValues(t, 7, q.MaxAttempts)
	owners["max_attempts"] = api.OwnerOperator
	require.Equal(t, owners, api.OwnersOf(&q.QueueSettings))
}

func TestDeclare_DeclaredValueYieldsToAnOperatorsBound(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	declareQueue(h, "q", api.Settings{DefaultLease: new(time.Hour)})
	updateQueue(h, api.Settings{MinLease: new(time.Minute), MaxLease: new(10 * time.Minute), MaxBackoff: new(time.Minute)})
	res := declareQueue(h, "q", api.Settings{DefaultLease: new(2 * time.Hour), MinBackoff: new(time.Hour)})
	require.Equal(t, []api.Difference{
		{Field: "default_lease_ms", Declared: "7200000", Stored: "600000"},
		{Field: "min_backoff_ms", Declared: "3600000", Stored: "60000"},
	}, res.Differences)
	require.Equal(t, 2*time.Hour, updateQueue(h, api.Settings{}, "max_lease_ms").DefaultLease)
	require.Equal(t, time.Minute, declareQueue(h, "q", api.Settings{}).Queue.DefaultLease, "the default is below the minimum")
}

func TestDeclare_ProducerThatDoesNotDeferDeclaresOnlyAMissingQueue(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	declare := func(role auth.Role, name string, attempts int32) admin.Declared {
		c := access.Caller{Principal: &auth.Principal{Name: string(role), Grants: []auth.Grant{{Role: role, Pattern: "*"}}}}
		res, err := h.DeclareQueue(t.Context(), c, name, api.Settings{MaxAttempts: &attempts})
		require.NoError(t, err)
		return res
	}
	res := declare(auth.Producer, "q", 1)
	require.False(t, res.Applied)
	require.Equal(t, []api.Difference{{Field: "max_attempts", Declared: "1", Stored: "20"}}, res.Differences)

	require.EqualValues(t, 1, declare(auth.Producer, "new", 1).Queue.MaxAttempts)
	require.EqualValues(t, 5, declare(auth.Worker, "new", 5).Queue.MaxAttempts)
	require.EqualValues(t, 5, declare(auth.Producer, "new", 1).Queue.MaxAttempts)
}

// declareAsProducer declares the attempts of queue "q" as an SDK's producer does.
func declareAsProducer(h *replicatest.Replica, attempts int32) admin.Declared {
	h.T.Helper()
	c := access.Caller{Principal: &auth.Principal{Name: "p", Grants: []auth.Grant{{Role: auth.Producer, Pattern: "*"}}}}
	res, err := h.DeclareQueueDeferring(h.T.Context(), c, "q", api.Settings{MaxAttempts: &attempts})
	require.NoError(h.T, err)
	return res
}

func TestDeclare_ProducerDeclaresTheQueueThatItsEnqueueCreated(t *testing.T) {
	h := replicatest.New(t)
	h.Add(2)
	require.True(t, declareAsProducer(h, 10).Applied)
	require.False(t, declareAsProducer(h, 10).Applied)
	require.True(t, declareAsProducer(h, 7).Applied, "a second release changes it")
	require.EqualValues(t, 7, h.Take().Message.MaxAttempts, "S17: earlier messages follow the declaration")

	require.False(t, declareAsProducer(h, 1).Applied, "the queue is in use")
	declareQueue(h, "q", api.Settings{MaxAttempts: new(int32(3))})
	require.EqualValues(t, 3, h.Take().Message.MaxAttempts)
}

func TestDeclare_ProducerCannotChangeAQueueInUse(t *testing.T) {
	complete := func(h *replicatest.Replica) { require.NoError(h.T, h.Apply(replicatest.Complete(h.Take()))) }
	for name, tc := range map[string]struct {
		arrange func(*replicatest.Replica)
		applies bool
	}{
		"unused for long": {applies: true, arrange: func(*replicatest.Replica) { time.Sleep(48 * time.Hour) }},
		"running":         {arrange: func(h *replicatest.Replica) { h.Take() }},
		"completed":       {arrange: complete},
		"released": {arrange: func(h *replicatest.Replica) {
			require.NoError(h.T, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionRelease}))
		}},
		"newest message completed": {arrange: func(h *replicatest.Replica) {
			h.Add(100)
			require.NoError(h.T, replicatest.ErrorOf(h.Enqueue(h.T.Context(), access.Caller{}, []storage.NewMessage{{Queue: "q", Priority: 1}})))
			complete(h)
		}},
		"used before the retention": {arrange: func(h *replicatest.Replica) {
			complete(h)
			time.Sleep(48 * time.Hour)
			h.Add(1)
		}},
		"configured": {arrange: func(h *replicatest.Replica) { updateQueue(h, api.Settings{MaxInFlight: new(int32(3))}) }},
		"declared":   {arrange: func(h *replicatest.Replica) { declareQueue(h, "q", api.Settings{MaxInFlight: new(int32(3))}) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := replicatest.Attach(t, replicatest.VirtualStore(t))
				h.Add(1)
				tc.arrange(h)
				require.Equal(t, tc.applies, declareAsProducer(h, 1).Applied)
			})
		})
	}
}

func TestDeclare_DeferringDeclarationKeepsAWorkers(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	deferring := func(s api.Settings) admin.Declared {
		res, err := h.DeclareQueueDeferring(t.Context(), access.Caller{}, "q", s)
		require.NoError(t, err)
		return res
	}
	one := api.Settings{MaxAttempts: new(int32(1))}
	both := api.Settings{MaxAttempts: new(int32(5)), MaxInFlight: new(int32(3))}
	require.EqualValues(t, 1, deferring(one).Queue.MaxAttempts)
	require.EqualValues(t, 5, deferring(both).Queue.MaxAttempts, "it replaces one of its own kind")

	q := declareQueue(h, "q", both).Queue
	want := admin.Declared{Queue: q, Differences: []api.Difference{{Field: "max_attempts", Declared: "1", Stored: "5"}}}
	require.Equal(t, want, deferring(one))
	require.Equal(t, admin.Declared{Queue: q}, deferring(api.Settings{}))

	declareQueue(h, "q", api.Settings{})
	require.True(t, deferring(one).Applied, "the worker has withdrawn its settings")
}

func TestDeclare_OneOfIdenticalConcurrentDeclarationsApplies(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	for _, name := range []string{"missing", "q"} {
		var (
			wg      sync.WaitGroup
			applied atomic.Int32
		)
		for range 8 {
			wg.Go(func() {
				res, err := h.DeclareQueue(t.Context(), access.Caller{}, name, api.Settings{MaxInFlight: new(int32(3))})
				if err != nil {
					t.Error(err)
				}
				assert.Empty(t, res.Differences)
				if res.Applied {
					applied.Add(1)
				}
			})
		}
		wg.Wait()
		require.EqualValues(t, 1, applied.Load())
	}
}

func TestDeclare_DeclarationKeepsAConcurrentUpdate(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	h.Store.Inject(faults.UpdateQueue, faults.Fault{Times: 1, OnCall: func() {
		updateQueue(h, api.Settings{MaxInFlight: new(int32(9))})
	}})
	q := declareQueue(h, "q", api.Settings{MaxInFlight: new(int32(3)), MaxAttempts: new(int32(2))}).Queue
	require.EqualValues(t, 9, q.MaxInFlight)
	require.EqualValues(t, 2, q.MaxAttempts)
}

func TestDeclare_DeclarationCreatesAQueueThatIsDeletedMeanwhile(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	h.Store.Inject(faults.UpdateQueue, faults.Fault{Times: 1, OnCall: func() {
		_, err := h.DeleteQueue(t.Context(), access.Caller{}, "q", "", true)
		require.NoError(t, err)
	}})
	res := declareQueue(h, "q", api.Settings{MaxInFlight: new(int32(3))})
	require.True(t, res.Applied)
	require.EqualValues(t, 3, res.Queue.MaxInFlight)
}

func TestDeclare_DeclarationOnlyComparesIfTheServerCreatesNoQueues(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.CreateQueues = false })
	d := api.Settings{MaxInFlight: new(int32(3))}
	_, err := h.DeclareQueue(t.Context(), access.Caller{}, "q", d)
	_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
	q, err := h.Store.CreateQueue(t.Context(), "q", h.Options.QueueDefaults, 0)
	require.NoError(t, err)
	want := admin.Declared{Queue: q, Differences: []api.Difference{{Field: "max_in_flight", Declared: "3", Stored: "0"}}}
	require.Equal(t, want, declareQueue(h, "q", d))
}

func TestDeclare_InvalidDeclarationNamesItsFieldAndCreatesNothing(t *testing.T) {
	h := replicatest.New(t)
	for field, d := range map[string]api.Settings{
		"max_attempts":     {MaxAttempts: new(int32(-1))},
		"min_backoff_ms":   {MinBackoff: new(time.Hour), MaxBackoff: new(time.Second)},
		"max_backoff_ms":   {MaxBackoff: new(-time.Second)},
		"jitter":           {Jitter: new(math.NaN())},
		"default_lease_ms": {DefaultLease: new(6 * 24 * time.Hour)},
	} {
		_, err := h.DeclareQueue(t.Context(), access.Caller{}, "q", d)
		require.Equal(t, field, replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Violations[0].Field)
		_, err = h.GetQueue(t.Context(), access.Caller{}, "q")
		_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
	}
}
