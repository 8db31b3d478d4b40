package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// The fake clock of these tests starts at a whole minute.

func everySeconds(n int) ScheduleSpec {
	return ScheduleSpec{Queue: "q", Name: "s", Every: time.Duration(n) * time.Second, Missed: "all"}
}

func pass(seconds int) {
	time.Sleep(time.Duration(seconds) * time.Second)
	synctest.Wait()
}

func (h *harness) putSchedule(spec ScheduleSpec) Schedule {
	h.t.Helper()
	s, err := h.PutSchedule(h.t.Context(), Caller{}, spec)
	require.NoError(h.t, err)
	return s
}

func (h *harness) pauseSchedule(paused bool) {
	h.t.Helper()
	s, err := h.SetSchedulePaused(h.t.Context(), Caller{}, "q", "s", paused)
	require.NoError(h.t, err)
	require.Equal(h.t, []bool{paused, paused}, []bool{s.Paused, s.NextRun.IsZero()})
}

// ticks lists the messages of queue q as the second of their tick followed by their payload.
func (h *harness) ticks() string {
	h.t.Helper()
	var ms []storage.Message
	for r := (ListRequest{Queue: "q", IncludePayload: true}); ; {
		page, token, err := h.ListMessages(h.t.Context(), Caller{}, r)
		require.NoError(h.t, err)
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

func TestSC6EveryReplicaRunsStoredSchedules(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		pass(1)
		const n = 80 // more than one queue may enqueue at once
		for i := range n {
			spec := everySeconds(10)
			spec.Name = fmt.Sprint(i)
			a.putSchedule(spec)
		}
		pass(8)
		require.Empty(t, a.ticks(), "a new schedule does not catch up")
		reads := b.faults.Calls(faults.GetRecords)
		pass(2)
		require.Equal(t, strings.Repeat("10 ", n), a.ticks()+" ")
		require.Less(t, b.faults.Calls(faults.GetRecords)-reads, n/2, "schedules that are due together share reads")
		a.faults.Inject(faults.Any, faults.Fault{Refuse: true})
		pass(10)
		require.Equal(t, strings.Repeat("10 ", n)+strings.Repeat("20 ", n), b.ticks()+" ")
	})
}

func TestSC7ChangesNeitherRepeatNorInventTicks(t *testing.T) {
	remove := func(h *harness) {
		_, err := h.DeleteSchedule(h.t.Context(), Caller{}, "q", "s")
		require.NoError(h.t, err)
	}
	// Each change starts at second 11, and the ticks are read at second 31.
	for name, c := range map[string]struct {
		change func(*harness)
		want   string
	}{
		"timing": {func(h *harness) { h.putSchedule(everySeconds(6)); pass(20) }, "10 12 18 24 30"},
		"payload": {func(h *harness) {
			spec := everySeconds(10)
			spec.Payload = []byte("x")
			h.putSchedule(spec)
			pass(20)
		}, "10 20x 30x"},
		"pause": {func(h *harness) {
			h.pauseSchedule(true)
			require.True(h.t, h.putSchedule(everySeconds(5)).Paused)
			pass(15)
			h.pauseSchedule(false)
			pass(5)
		}, "10 30"},
		"delete":    {func(h *harness) { remove(h); pass(20) }, "10"},
		"re-create": {func(h *harness) { remove(h); pass(10); h.putSchedule(everySeconds(10)); pass(10) }, "10 30"},
	} {
		t.Run(name, func(t *testing.T) {
			withReplicas(t, func(t *testing.T, a, b *harness) {
				a.putSchedule(everySeconds(10))
				pass(11)
				known, _ := b.runner.Len()
				require.Equal(t, 1, known)
				b.faults.Inject(faults.RecordVersions, faults.Fault{Refuse: true}) // keeps b stale
				c.change(a)
				require.Equal(t, c.want, a.ticks())
			})
		})
	}
}

func TestSC7UnchangedTimingKeepsDueTicks(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		for _, h := range []*harness{a, b} {
			h.faults.Inject(faults.Enqueue, faults.Fault{Refuse: true})
		}
		spec := everySeconds(20)
		a.putSchedule(spec)
		pass(21)
		b.putSchedule(spec)
		b.pauseSchedule(false)
		require.Zero(t, b.faults.Calls(faults.PutRecord), "an identical definition is not written")
		spec.Payload = []byte("x")
		b.putSchedule(spec)
		b.faults.Clear()
		pass(5)
		require.Equal(t, "20x", b.ticks())
	})
}

func TestSC8DeletingAQueueDeletesItsSchedules(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.putSchedule(everySeconds(10))
		pass(9)
		_, err := b.DeleteQueue(t.Context(), Caller{}, "q", true)
		require.NoError(t, err)
		_, err = b.CreateQueue(t.Context(), Caller{}, QueueSpec{Name: "q"})
		require.NoError(t, err)
		listed, _, err := a.ListSchedules(t.Context(), Caller{}, "", Page{})
		require.NoError(t, err)
		require.Empty(t, listed)
		_, err = a.GetSchedule(t.Context(), Caller{}, "q", "s", false)
		_ = requireReason(t, err, ReasonScheduleNotFound)
		pass(12)
		require.Empty(t, a.ticks())
		n, err := a.faults.CountRecords(t.Context(), storage.RecordRange{Kind: scheduleKind})
		require.NoError(t, err)
		require.Zero(t, n)
	})
}

func TestSC9AFailingScheduleIsReportedAndDelaysNoOther(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		retain := func(d time.Duration) {
			// UpdateQueue would refuse, unless it raced with PutSchedule.
			q, err := a.faults.GetQueue(t.Context(), "q")
			require.NoError(t, err)
			q.CompletedRetention = d
			require.NoError(t, errorOf(a.faults.UpdateQueue(t.Context(), "q", q.QueueSettings, q.Version)))
		}
		lastError := func() string {
			s, err := b.GetSchedule(t.Context(), Caller{}, "q", "s", false)
			require.NoError(t, err)
			return s.LastError
		}
		a.putSchedule(everySeconds(10))
		a.putSchedule(ScheduleSpec{Queue: "q", Name: "short", Every: 10 * time.Second, CatchUp: time.Minute, Payload: []byte("x")})
		retain(35 * time.Minute)
		pass(11)
		require.Equal(t, "10x", a.ticks())
		require.Contains(t, lastError(), "raise the retention")
		_, failing := b.runner.Len()
		require.Equal(t, 1, failing)
		retain(time.Hour)
		pass(5)
		require.Equal(t, "10x 10", a.ticks())
		require.Empty(t, lastError())
	})
}

func TestSC10RunAndPreview(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.putSchedule(everySeconds(10))
		a.pauseSchedule(true)
		var ids []string
		for _, key := range []string{"k", "k", ""} {
			pass(1)
			id, err := b.RunSchedule(t.Context(), Caller{}, "q", "s", key)
			require.NoError(t, err)
			ids = append(ids, id)
		}
		require.Equal(t, ids[0], ids[1])
		require.Equal(t, "01 03", a.ticks())

		for want, spec := range map[string]ScheduleSpec{
			"00:00:10 00:00:20": {Queue: "q", Name: "s"}, "18:00:00 18:30:00": {Cron: "0,30 3 * * *", TimeZone: "Asia/Tokyo"},
		} {
			ticks, err := b.PreviewSchedule(t.Context(), Caller{}, spec, 2)
			require.NoError(t, err)
			require.Len(t, ticks, 2)
			require.Equal(t, want, ticks[0].UTC().Format(time.TimeOnly)+" "+ticks[1].UTC().Format(time.TimeOnly))
		}
	})
}

func TestSC6InvalidSchedulesStoreNothing(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.MaxSchedules = 1 })
	for field, change := range map[string]func(*ScheduleSpec){
		"name":                func(s *ScheduleSpec) { s.Name = strings.Repeat("n", 201) },
		"cron":                func(s *ScheduleSpec) { s.Cron = "@daily" },
		"every_ms":            func(s *ScheduleSpec) { s.Every = -time.Second },
		"time_zone":           func(s *ScheduleSpec) { s.Every, s.Cron, s.TimeZone = 0, "@daily", "./UTC" },
		"catch_up_ms":         func(s *ScheduleSpec) { s.CatchUp = time.Hour }, // exceeds the retention
		"group_key":           func(s *ScheduleSpec) { s.GroupKey, s.Overlap = "g", "wait" },
		"payload":             func(s *ScheduleSpec) { s.Payload = make([]byte, 64<<10+1) },
		"attributes.schedule": func(s *ScheduleSpec) { s.Attributes = map[string]string{"schedule": "x"} },
	} {
		spec := everySeconds(3600)
		change(&spec)
		_, err := h.PutSchedule(t.Context(), Caller{}, spec)
		require.Error(t, err, field)
		require.Equal(t, "schedule."+field, AsError(err).Field)
	}
	require.Zero(t, h.faults.Calls(faults.PutRecord))

	h.putSchedule(everySeconds(3600))
	h.putSchedule(everySeconds(7200))
	_, err := h.PutSchedule(t.Context(), Caller{}, ScheduleSpec{Queue: "q", Name: "second", Cron: "@daily"})
	_ = requireReason(t, err, ReasonScheduleLimit)
}

func TestSC6ListsFileAndStoredSchedules(t *testing.T) {
	h := newHarness(t)
	spec := ScheduleSpec{Queue: "mine", Name: "file", Cron: "@yearly", CatchUp: time.Minute, Missed: "all", Overlap: "allow", Payload: []byte("secret")}
	file, problem := NewFileSchedule(spec)
	require.Nil(t, problem)
	h.SetFileSchedules([]*FileSchedule{file})
	_, err := h.PutSchedule(t.Context(), Caller{}, spec)
	_ = requireReason(t, err, ReasonScheduleReadOnly)
	for _, id := range []string{"mine/b", "other/a", "mine/a"} {
		spec.Queue, spec.Name, _ = strings.Cut(id, "/")
		require.Nil(t, h.putSchedule(spec).Payload)
	}

	c := Caller{Principal: &auth.Principal{Name: "p", Grants: []auth.Grant{{Role: auth.Producer, Pattern: "mine"}}}}
	for _, queue := range []string{"", "mine"} {
		p := Page{Size: 1}
		for _, want := range []string{"file", "a", "b"} {
			var page []Schedule
			page, p.Token, err = h.ListSchedules(t.Context(), c, queue, p)
			require.NoError(t, err)
			require.Len(t, page, 1)
			require.Equal(t, []any{"mine", want, want == "file", 0}, []any{page[0].Queue, page[0].Name, page[0].ReadOnly, len(page[0].Payload)})
		}
		require.Empty(t, p.Token)
	}
	_, err = h.GetSchedule(t.Context(), c, "mine", "a", true)
	_ = requireReason(t, err, ReasonPermissionDenied)
	got, err := h.GetSchedule(t.Context(), Caller{}, "mine", "a", true)
	require.NoError(t, err)
	require.Equal(t, "secret", string(got.Payload))
}
