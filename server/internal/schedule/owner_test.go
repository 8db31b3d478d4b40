package schedule_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// authFile stands for the auth file of one replica. It maps names to principals.
type authFile struct{ principals sync.Map }

// grant replaces the grants of a principal, and returns it as a caller.
func (f *authFile) grant(h *replicatest.Replica, name string, grants ...string) access.Caller {
	c := h.Principal(name, grants...)
	c.Principal.Identities = []auth.Identity{{Kind: "principal", Value: name}}
	f.principals.Store(name, c.Principal)
	return c
}

func (f *authFile) lookup(identities []auth.Identity) *auth.Principal {
	if p, ok := f.principals.Load(identities[0].Value); ok {
		return new(*p.(*auth.Principal))
	}
	return &auth.Principal{}
}

// owned is two replicas, each with an auth file in which ann is a producer.
type owned struct {
	a, b         *replicatest.Replica
	fileA, fileB authFile
	ann          access.Caller
}

func withOwner(t *testing.T, test func(*testing.T, *owned)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		store := replicatest.VirtualStore(t)
		start := func(name string, f *authFile) *replicatest.Replica {
			return replicatest.AttachBehind(t, replica.Transport{Lookup: f.lookup}, store, func(o *options.Options) { o.Replica = name }).Start()
		}
		o := &owned{}
		o.a = start("a", &o.fileA)
		o.b = start("b", &o.fileB)
		o.ann = o.grant("ann", "producer:q")
		test(t, o)
	})
}

// grant changes both auth files.
func (o *owned) grant(name string, grants ...string) access.Caller {
	o.fileB.grant(o.b, name, grants...)
	return o.fileA.grant(o.a, name, grants...)
}

func (o *owned) put(c access.Caller, spec schedule.Spec) {
	o.a.T.Helper()
	require.NoError(o.a.T, replicatest.ErrorOf(o.a.PutSchedule(o.a.T.Context(), c, spec)))
}

func (o *owned) get() schedule.Schedule {
	o.a.T.Helper()
	s, err := o.a.GetSchedule(o.a.T.Context(), access.Caller{}, "q", "s", false)
	require.NoError(o.a.T, err)
	return s
}

// reported returns the descriptions of the problems with the given cause.
func (o *owned) reported(cause api.QueueCause) (text string) {
	o.a.T.Helper()
	x, err := o.a.ExplainQueue(o.a.T.Context(), access.Caller{}, "q")
	require.NoError(o.a.T, err)
	for _, f := range x.Findings {
		if f.Cause == cause && f.Problem {
			text += f.Description
		}
	}
	return text
}

func TestOwner_SuspendedTicksFollowTheMissedOption(t *testing.T) {
	for name, resume := range map[string]func(*owned, schedule.Spec){
		"ann": func(o *owned, _ schedule.Spec) { o.grant("ann", "admin:*") },
		"bob": func(o *owned, spec schedule.Spec) { o.put(o.grant("bob", "producer:q"), spec) },
	} {
		for missed, want := range map[string]string{"all": "10 20 30 40 50", "latest": "10 50"} {
			t.Run(name+"/"+missed, func(t *testing.T) {
				withOwner(t, func(t *testing.T, o *owned) {
					spec := everySeconds(10)
					spec.Missed = missed
					o.put(o.ann, spec)
					replicatest.Pass(19)
					require.Equal(t, "ann", o.get().Owner)
					require.False(t, o.get().Suspended)

					o.grant("ann", "producer:other", "worker:q", "operator:q")
					replicatest.Pass(10)
					reads := o.a.Store.Calls(faults.GetRecords)
					replicatest.Pass(22)
					require.Equal(t, reads, o.a.Store.Calls(faults.GetRecords), "a suspended schedule is not retried")
					require.Equal(t, "10", ticks(o.a))
					s := o.get()
					require.True(t, s.Suspended)
					require.Zero(t, s.NextRun)
					require.Contains(t, s.LastError, `its owner "ann" no longer has the producer role`)

					resume(o, spec)
					replicatest.Pass(8)
					require.Equal(t, want, ticks(o.a))
					s = o.get()
					require.Equal(t, []any{name, false, ""}, []any{s.Owner, s.Suspended, s.LastError})
				})
			})
		}
	}
}

func TestOwner_SuspensionIsReportedBeforeATickUntilTheRepair(t *testing.T) {
	each := func(change func(o *owned, name string) error) func(*owned) {
		return func(o *owned) {
			for i := range 20 {
				require.NoError(o.a.T, change(o, fmt.Sprint("s", i)))
			}
		}
	}
	for name, repair := range map[string]func(*owned){
		"restore": func(o *owned) { o.grant("ann", "producer:q") },
		"pause": each(func(o *owned, name string) error {
			return replicatest.ErrorOf(o.a.SetSchedulePaused(o.a.T.Context(), access.Caller{}, "q", name, true))
		}),
		"delete": each(func(o *owned, name string) error {
			return replicatest.ErrorOf(o.a.DeleteSchedule(o.a.T.Context(), access.Caller{}, "q", name))
		}),
	} {
		t.Run(name, func(t *testing.T) {
			withOwner(t, func(t *testing.T, o *owned) {
				for i := range 20 {
					o.put(o.ann, schedule.Spec{Queue: "q", Name: fmt.Sprint("s", i), Cron: "@yearly"})
				}
				replicatest.Pass(60)
				require.Empty(t, o.reported(api.CauseScheduleSuspended))

				o.grant("ann")
				replicatest.Pass(45)
				require.Regexp(t, `^Schedule "s0" and 19 more are suspended, because the owner "ann" .*\[principal "ann"\].* on replicas a and b\.$`,
					o.reported(api.CauseScheduleSuspended))

				repair(o)
				replicatest.Pass(30)
				require.Empty(t, o.reported(api.CauseScheduleSuspended))
			})
		})
	}
}

func TestOwner_ReplicasWithDifferentAuthFilesLoseNoTick(t *testing.T) {
	withOwner(t, func(t *testing.T, o *owned) {
		o.fileB.grant(o.b, "ann")
		o.put(o.ann, everySeconds(10))
		replicatest.Pass(51)
		require.Equal(t, "10 20 30 40 50", ticks(o.a))
		require.Contains(t, o.reported(api.CauseScheduleSuspended), "on replica b.")

		// The replica that has run the schedule so far can no longer enqueue when the other gets the file.
		o.a.Store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
		replicatest.Pass(10)
		o.grant("ann", "producer:q")
		replicatest.Pass(14)
		require.Equal(t, "10 20 30 40 50 00 10", ticks(o.b))
		require.Empty(t, o.reported(api.CauseScheduleSuspended))
	})
}

func TestOwner_TickThatASuspensionOutlastsIsReportedAsMissed(t *testing.T) {
	withOwner(t, func(t *testing.T, o *owned) {
		o.put(o.ann, schedule.Spec{Queue: "q", Name: "s", Cron: "1 * * * *", CatchUp: time.Minute})
		replicatest.Pass(10)
		o.grant("ann")
		replicatest.Pass(170)
		require.Empty(t, o.reported(api.CauseScheduleMissed))
		o.grant("ann", "producer:q")
		replicatest.Pass(15)
		require.Empty(t, ticks(o.a))
		require.Contains(t, o.reported(api.CauseScheduleMissed), "missed its run at 2000-01-01T00:01:00Z")
	})
}

func TestOwner_OnlyStoringChangesTheOwner(t *testing.T) {
	withOwner(t, func(t *testing.T, o *owned) {
		o.put(o.ann, everySeconds(10))
		o.grant("ann")
		bob := o.grant("bob", "producer:q")
		for _, paused := range []bool{true, false} {
			require.NoError(t, replicatest.ErrorOf(o.a.SetSchedulePaused(t.Context(), bob, "q", "s", paused)))
		}
		replicatest.Pass(11)
		require.NoError(t, replicatest.ErrorOf(o.a.RunSchedule(t.Context(), bob, "q", "s", "")))
		require.Equal(t, "11", ticks(o.a))
		require.Equal(t, "ann", o.get().Owner)
	})
}

func TestOwner_ScheduleThatNoEntryAuthorizedKeepsRunning(t *testing.T) {
	for _, p := range []*auth.Principal{nil, auth.Unrestricted("(embedded)")} {
		withOwner(t, func(t *testing.T, o *owned) {
			o.put(access.Caller{Principal: p}, everySeconds(10))
			replicatest.Pass(51)
			require.Equal(t, "10 20 30 40 50", ticks(o.a))
			require.Equal(t, p.Owner(), o.get().Owner)
			require.Empty(t, o.reported(api.CauseScheduleSuspended))
		})
	}
}
