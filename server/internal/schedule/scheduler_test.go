package schedule_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// The fake clock of these tests starts at a whole minute.

func everySeconds(n int) schedule.Spec {
	return schedule.Spec{Queue: "q", Name: "s", Every: time.Duration(n) * time.Second, Missed: "all"}
}

func pauseSchedule(h *replicatest.Replica, paused bool) {
	h.T.Helper()
	s, err := h.SetSchedulePaused(h.T.Context(), access.Caller{}, "q", "s", paused)
	require.NoError(h.T, err)
	require.Equal(h.T, []bool{paused, paused}, []bool{s.Paused, s.NextRun.IsZero()})
}

// ticks lists the messages of queue q as the second of their tick followed by their payload.
func ticks(h *replicatest.Replica) string {
	h.T.Helper()
	var ms []storage.Message
	for r := (admin.ListRequest{Queue: "q", IncludePayload: true}); ; {
		page, token, err := h.ListMessages(h.T.Context(), access.Caller{}, r)
		require.NoError(h.T, err)
		if ms, r.Page.Token = append(ms, page...), token; token == "" {
			break
		}
	}
	var got []string
	for _, m := range slices.Backward(ms) {
		got = append(got, m.Attributes["scheduled-time"][17:19]+string(m.Payload))
	}
	return strings.Join(got, " ")
}

func TestScheduler_EveryReplicaRunsStoredSchedules(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		replicatest.Pass(1)
		const n = 80 // more than one queue may enqueue at once
		for i := range n {
			spec := everySeconds(10)
			spec.Name = fmt.Sprint(i)
			a.StoreSchedule(spec)
		}
		replicatest.Pass(8)
		require.Empty(t, ticks(a), "a new schedule does not catch up")
		reads := b.Store.Calls(faults.GetRecords)
		replicatest.Pass(2)
		require.Equal(t, strings.Repeat("10 ", n), ticks(a)+" ")
		require.Less(t, b.Store.Calls(faults.GetRecords)-reads, n/2, "schedules that are due together share reads")
		a.Store.Inject(faults.Any, faults.Fault{Refuse: true})
		replicatest.Pass(10)
		require.Equal(t, strings.Repeat("10 ", n)+strings.Repeat("20 ", n), ticks(b)+" ")
	})
}

func TestScheduler_ChangesNeitherRepeatNorInventTicks(t *testing.T) {
	remove := func(h *replicatest.Replica) {
		_, err := h.DeleteSchedule(h.T.Context(), access.Caller{}, "q", "s")
		require.NoError(h.T, err)
	}
	// Each change starts at second 11, and the ticks are read at second 31.
	for name, c := range map[string]struct {
		change func(*replicatest.Replica)
		want   string
	}{
		"timing": {func(h *replicatest.Replica) { h.StoreSchedule(everySeconds(6)); replicatest.Pass(20) }, "10 12 18 24 30"},
		"payload": {func(h *replicatest.Replica) {
			spec := everySeconds(10)
			spec.Payload = []byte("x")
			h.StoreSchedule(spec)
			replicatest.Pass(20)
		}, "10 20x 30x"},
		"pause": {func(h *replicatest.Replica) {
			pauseSchedule(h, true)
			require.True(h.T, h.StoreSchedule(everySeconds(5)).Paused)
			replicatest.Pass(15)
			pauseSchedule(h, false)
			replicatest.Pass(5)
		}, "10 30"},
		"delete": {func(h *replicatest.Replica) { remove(h); replicatest.Pass(20) }, "10"},
		"re-create": {func(h *replicatest.Replica) {
			remove(h)
			replicatest.Pass(10)
			h.StoreSchedule(everySeconds(10))
			replicatest.Pass(10)
		}, "10 30"},
	} {
		t.Run(name, func(t *testing.T) {
			replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
				a.StoreSchedule(everySeconds(10))
				replicatest.Pass(11)
				known, _ := b.Loaded()
				require.Equal(t, 1, known)
				b.Store.Inject(faults.RecordVersions, faults.Fault{Refuse: true}) // keeps b stale
				c.change(a)
				require.Equal(t, c.want, ticks(a))
			})
		})
	}
}

func TestScheduler_UnchangedTimingKeepsDueTicks(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		for _, h := range []*replicatest.Replica{a, b} {
			h.Store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
		}
		spec := everySeconds(20)
		a.StoreSchedule(spec)
		replicatest.Pass(21)
		b.StoreSchedule(spec)
		pauseSchedule(b, false)
		require.Zero(t, b.Store.Calls(faults.PutRecord), "an identical definition is not written")
		spec.Payload = []byte("x")
		b.StoreSchedule(spec)
		b.Store.Clear()
		replicatest.Pass(5)
		require.Equal(t, "20x", ticks(b))
	})
}

func TestScheduler_DeletingAQueueDeletesItsSchedules(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.StoreSchedule(everySeconds(10))
		replicatest.Pass(9)
		_, err := b.DeleteQueue(t.Context(), access.Caller{}, "q", "", true)
		require.NoError(t, err)
		_, err = b.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q"})
		require.NoError(t, err)
		listed, _, err := a.ListSchedules(t.Context(), access.Caller{}, "", api.Page{})
		require.NoError(t, err)
		require.Empty(t, listed)
		_, err = a.GetSchedule(t.Context(), access.Caller{}, "q", "s", false)
		_ = replicatest.RequireReason(t, err, api.ReasonScheduleNotFound)
		replicatest.Pass(12)
		require.Empty(t, ticks(a))
		n, err := a.Store.CountRecords(t.Context(), storage.RecordRange{Kind: schedule.ScheduleKind})
		require.NoError(t, err)
		require.Zero(t, n)
	})
}

func TestScheduler_AFailingScheduleIsReportedAndDelaysNoOther(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		retain := func(d time.Duration) {
			// UpdateQueue would refuse, unless it raced with PutSchedule.
			q, err := a.Store.GetQueue(t.Context(), "q")
			require.NoError(t, err)
			q.CompletedRetention = d
			require.NoError(t, replicatest.ErrorOf(a.Store.UpdateQueue(t.Context(), "q", q.QueueSettings, q.Version)))
		}
		lastError := func() string {
			s, err := b.GetSchedule(t.Context(), access.Caller{}, "q", "s", false)
			require.NoError(t, err)
			return s.LastError
		}
		a.StoreSchedule(everySeconds(10))
		a.StoreSchedule(schedule.Spec{Queue: "q", Name: "short", Every: 10 * time.Second, CatchUp: time.Minute, Payload: []byte("x")})
		retain(35 * time.Minute)
		replicatest.Pass(11)
		require.Equal(t, "10x", ticks(a))
		require.Contains(t, lastError(), "raise the retention")
		_, failing := b.Loaded()
		require.Equal(t, 1, failing)
		retain(time.Hour)
		replicatest.Pass(5)
		require.Equal(t, "10x 10", ticks(a))
		require.Empty(t, lastError())
	})
}

func TestScheduler_RunAndPreview(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.StoreSchedule(everySeconds(10))
		pauseSchedule(a, true)
		var ids []string
		for _, key := range []string{"k", "k", ""} {
			replicatest.Pass(1)
			id, err := b.RunSchedule(t.Context(), access.Caller{}, "q", "s", key)
			require.NoError(t, err)
			ids = append(ids, id)
		}
		require.Equal(t, ids[0], ids[1])
		require.Equal(t, "01 03", ticks(a))

		for want, spec := range map[string]schedule.Spec{
			"00:00:10 00:00:20": {Queue: "q", Name: "s"}, "18:00:00 18:30:00": {Cron: "0,30 3 * * *", TimeZone: "Asia/Tokyo"},
		} {
			ticks, err := b.PreviewSchedule(t.Context(), access.Caller{}, spec, 2)
			require.NoError(t, err)
			require.Len(t, ticks, 2)
			require.Equal(t, want, ticks[0].UTC().Format(time.TimeOnly)+" "+ticks[1].UTC().Format(time.TimeOnly))
		}
	})
}

func TestScheduler_GroupCombinesWithAnyOverlap(t *testing.T) {
	h := replicatest.New(t)
	for _, overlap := range []string{"allow", "wait", "skip"} {
		spec := everySeconds(3600)
		spec.Overlap = overlap
		spec.GroupKey = "g"
		h.StoreSchedule(spec)
		m := spec.Message(time.Now())
		require.Equal(t, "g", m.GroupKey)
		require.Equal(t, overlap != "allow", m.OrderingKey != "")
	}
}

func TestScheduler_InvalidSchedulesStoreNothing(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.MaxSchedules = 1 })
	for field, change := range map[string]func(*schedule.Spec){
		"name":                func(s *schedule.Spec) { s.Name = strings.Repeat("n", 201) },
		"cron":                func(s *schedule.Spec) { s.Cron = "@daily" },
		"every_ms":            func(s *schedule.Spec) { s.Every = -time.Second },
		"time_zone":           func(s *schedule.Spec) { s.Every, s.Cron, s.TimeZone = 0, "@daily", "./UTC" },
		"catch_up_ms":         func(s *schedule.Spec) { s.CatchUp = time.Hour }, // exceeds the retention
		"group_key":           func(s *schedule.Spec) { s.GroupKey = strings.Repeat("g", 256) },
		"payload":             func(s *schedule.Spec) { s.Payload = make([]byte, 64<<10+1) },
		"attributes.schedule": func(s *schedule.Spec) { s.Attributes = map[string]string{"schedule": "x"} },
	} {
		spec := everySeconds(3600)
		change(&spec)
		_, err := h.PutSchedule(t.Context(), access.Caller{}, spec)
		require.Error(t, err, field)
		require.Equal(t, "schedule."+field, api.AsError(err).Field)
	}
	require.Zero(t, h.Store.Calls(faults.PutRecord))

	h.StoreSchedule(everySeconds(3600))
	h.StoreSchedule(everySeconds(7200))
	_, err := h.PutSchedule(t.Context(), access.Caller{}, schedule.Spec{Queue: "q", Name: "second", Cron: "@daily"})
	_ = replicatest.RequireReason(t, err, api.ReasonScheduleLimit)
}

func TestScheduler_ListsFileAndStoredSchedules(t *testing.T) {
	h := replicatest.New(t)
	spec := schedule.Spec{Queue: "mine", Name: "file", Cron: "@yearly", CatchUp: time.Minute, Missed: "all", Overlap: "allow", Payload: []byte("secret")}
	file, problem := schedule.ReadOnly(spec)
	require.Nil(t, problem)
	h.SetFile(schedule.File{Schedules: []*schedule.Definition{file}})
	_, err := h.PutSchedule(t.Context(), access.Caller{}, spec)
	_ = replicatest.RequireReason(t, err, api.ReasonScheduleReadOnly)
	for _, id := range []string{"mine/b", "other/a", "mine/a"} {
		spec.Queue, spec.Name, _ = strings.Cut(id, "/")
		require.Nil(t, h.StoreSchedule(spec).Payload)
	}

	c := access.Caller{Principal: &auth.Principal{Name: "p", Grants: []auth.Grant{{Role: auth.Producer, Pattern: "mine"}}}}
	for _, queue := range []string{"", "mine"} {
		p := api.Page{Size: 1}
		for _, want := range []string{"file", "a", "b"} {
			var page []schedule.Schedule
			page, p.Token, err = h.ListSchedules(t.Context(), c, queue, p)
			require.NoError(t, err)
			require.Len(t, page, 1)
			require.Equal(t, []any{"mine", want, want == "file", 0}, []any{page[0].Queue, page[0].Name, page[0].ReadOnly, len(page[0].Payload)})
		}
		require.Empty(t, p.Token)
	}
	_, err = h.GetSchedule(t.Context(), c, "mine", "a", true)
	_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
	got, err := h.GetSchedule(t.Context(), access.Caller{}, "mine", "a", true)
	require.NoError(t, err)
	require.Equal(t, "secret", string(got.Payload))
}

func TestScheduler_TicksUseTheQuotaOfTheSchedulesOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		var file authFile
		h := replicatest.AttachBehind(t, replica.Transport{Lookup: file.lookup}, replicatest.VirtualStore(t), func(o *options.Options) {
			o.AuditLogger = slog.New(slog.NewTextHandler(&log, nil))
		}).Start()
		owner := file.grant(h, "a", "admin:q")
		owner.Principal.Limits.Messages = 1
		require.NoError(t, replicatest.ErrorOf(h.PutSchedule(t.Context(), owner, everySeconds(10))))
		replicatest.Pass(35)

		require.Len(t, h.Snapshot(), 1)
		s, err := h.GetSchedule(t.Context(), owner, "q", everySeconds(10).Name, false)
		require.NoError(t, err)
		require.Contains(t, s.LastError, `principal "a" has no room`)
		require.Positive(t, h.Scrape()["principal_refusals_total messages a"])
		require.Contains(t, log.String(), "outcome=limited principal=a ")

		file.grant(h, "a", "admin:q")
		replicatest.Pass(10)
		require.Equal(t, "10 20 30 40", ticks(h), "the current limits apply")
	})
}

func TestScheduler_NextRunFollowsTheWrite(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, _ *replicatest.Replica) {
		a.Add(1)
		replicatest.Pass(10)
		tick := time.Now()
		time.Sleep(time.Millisecond)
		// The estimate lags by the time that a response took to arrive.
		a.SetEstimate(tick.Add(-time.Millisecond))
		require.WithinDuration(t, tick.Add(10*time.Second), a.StoreSchedule(everySeconds(10)).NextRun, 0)
	})
}
