package relay

import (
	"database/sql/driver"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// The SQL function shifted_now returns the fake time of testing/synctest plus clockShift. The
// database clock is thus decades ahead of the replicas' clocks.
var (
	clockShift    atomic.Int64
	errShiftedNow = driversqlite.RegisterScalarFunction("shifted_now", 0, func(*driversqlite.FunctionContext, []driver.Value) (driver.Value, error) {
		return time.Now().Add(time.Duration(clockShift.Load())).UnixMicro(), nil
	})
)

// scheduleCluster is a database whose replicas run the schedule "s" in virtual time.
type scheduleCluster struct {
	t     *testing.T
	store *faults.Store
	// client has no faults.
	client *replicatest.Replica
}

// withScheduleCluster starts the database clock at the given time.
func withScheduleCluster(t *testing.T, start string, test func(*testing.T, *scheduleCluster)) {
	t.Helper()
	require.NoError(t, errShiftedNow)
	synctest.Test(t, func(t *testing.T) {
		at, err := time.Parse(time.RFC3339, start)
		require.NoError(t, err)
		clockShift.Store(int64(time.Until(at)))
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db"), ClockExpr: "shifted_now()"})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		c := &scheduleCluster{t: t, store: faults.Wrap(store)}
		c.client = replicatest.Attach(t, store)
		test(t, c)
	})
}

func parseScheduleOptions(options string) (*Config, error) {
	return Parse([]byte("schedules: {s: {"+options+"}}"), ParseOptions{})
}

func (c *scheduleCluster) tryStart(settings string) (*Relay, error) {
	config, err := parseScheduleOptions(settings)
	if err != nil {
		return nil, err
	}
	// The replica's other background work does not run, so that tests can count queries.
	parts := replicatest.Attach(c.t, c.store).Replica
	var wg sync.WaitGroup
	wg.Go(func() { parts.Scheduler.Run(c.t.Context()) })
	c.t.Cleanup(wg.Wait)
	r, err := New(config, parts, Options{
		Logger: slog.New(slog.DiscardHandler), Registry: prometheus.NewRegistry(),
		QueueDefaults: options.Default().QueueDefaults, MaxPayloadBytes: options.Default().MaxPayloadBytes, StopTimeout: time.Second,
	})
	require.NoError(c.t, err)
	c.t.Cleanup(r.Stop)
	return r, r.Start(c.t.Context())
}

func (c *scheduleCluster) start(options string) *Relay {
	r, err := c.tryStart(options)
	require.NoError(c.t, err)
	synctest.Wait()
	return r
}

func (c *scheduleCluster) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// messages returns the queue's messages in the given states, oldest first.
func (c *scheduleCluster) messages(states ...storage.State) []storage.Message {
	ms, _, err := c.client.ListMessages(c.t.Context(), access.Caller{}, admin.ListRequest{Queue: "s", Filter: api.Filter{States: states}, IncludePayload: true})
	require.NoError(c.t, err)
	slices.Reverse(ms)
	return ms
}

// requirePending checks the ticks of the pending messages, as times of day in UTC.
func (c *scheduleCluster) requirePending(want string) {
	c.t.Helper()
	var got []string
	for _, m := range c.messages(storage.StatePending) {
		got = append(got, m.Attributes["scheduled-time"][11:16])
	}
	require.Equal(c.t, want, strings.Join(got, " "))
}

// forget deletes all messages and their idempotency keys, as the end of their retention does.
func (c *scheduleCluster) forget() {
	_, err := c.client.Purge(c.t.Context(), access.Caller{}, admin.BulkRequest{Queue: "s", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
	require.NoError(c.t, err)
}

// work completes the claimable messages and returns their number.
func (c *scheduleCluster) work() int {
	res, err := c.client.Claim(c.t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "s", WorkerID: "w", MaxMessages: 10})
	require.NoError(c.t, err)
	for i := range res.Messages {
		_, _, err := c.client.SettleOne(c.t.Context(), access.Caller{}, broker.Settlement{Queue: "s", Claim: api.RefOf(res.Messages[i]), Action: storage.ActionComplete})
		require.NoError(c.t, err)
	}
	return len(res.Messages)
}

func (c *scheduleCluster) status(r *Relay) StageStatus {
	all := r.Status()
	return all[0]
}

// total adds up the replicas' counts of one status.
func (c *scheduleCluster) total(status string, replicas ...*Relay) (n int) {
	for _, r := range replicas {
		n += int(c.status(r).Counts[slices.Index(schedule.TickStatuses(), status)].N)
	}
	return n
}

func TestSchedule_EachTickIsEnqueuedOnce(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:20:00Z", func(t *testing.T, c *scheduleCluster) {
		a := c.start("every: 1h, payload: old, content-type: text/plain, attributes: {team: ops}")
		c.pass(7 * time.Minute)
		b := c.start("every: 1h, payload: new, content-type: text/plain, attributes: {team: ops}")
		require.Equal(t, "every 1h", c.status(b).Schedule)
		require.Equal(t, "2026-06-01T11:00:00Z", c.status(b).NextRun.Format(time.RFC3339))
		c.pass(33*time.Minute - time.Millisecond)
		c.requirePending("")
		c.pass(time.Millisecond)
		c.requirePending("11:00")
		c.pass(2 * time.Hour)
		c.requirePending("11:00 12:00 13:00")
		require.Equal(t, []int{3, 3, 0}, []int{c.total("enqueued", a, b), c.total("duplicate", a, b), c.total("missed", a, b)})
		require.Empty(t, c.status(a).LastError+c.status(b).LastError)

		m := c.messages()[0]
		require.Contains(t, []string{"old", "new"}, string(m.Payload))
		require.Equal(t, "text/plain", m.ContentType)
		require.Equal(t, map[string]string{"team": "ops", "schedule": "s", "scheduled-time": "2026-06-01T11:00:00Z"}, m.Attributes)
	})
}

func TestSchedule_IdleScheduleRarelyQueries(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:20:00Z", func(t *testing.T, c *scheduleCluster) {
		c.start(`cron: "@daily"`)
		before := c.store.Calls(faults.Any)
		c.pass(time.Hour)
		require.Equal(t, 12, c.store.Calls(faults.Any)-before)
	})
}

func TestSchedule_ExpiredKeyIsNotReused(t *testing.T) {
	const options = "every: 4h, missed: all"
	for name, test := range map[string]func(*testing.T, *scheduleCluster){
		"restart": func(_ *testing.T, c *scheduleCluster) {
			c.pass(time.Hour)
			c.forget()
			c.start(options)
		},
		"retry after an outage": func(_ *testing.T, c *scheduleCluster) {
			c.store.Inject(faults.Enqueue, faults.Fault{Hang: true})
			c.start(options)
			c.pass(time.Hour)
			c.forget()
			c.store.Clear()
		},
		"clock moves back": func(_ *testing.T, c *scheduleCluster) {
			c.pass(time.Hour)
			c.forget()
			clockShift.Add(int64(-90 * time.Minute))
		},
		"stall before the commit": func(t *testing.T, c *scheduleCluster) {
			c.store.Inject(faults.Enqueue, faults.Fault{Times: 1, Delay: time.Second})
			c.start(options)
			c.forget()
			clockShift.Add(int64(time.Hour))
			c.pass(time.Second)
			require.Len(t, c.messages(storage.StateCancelled), 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withScheduleCluster(t, "2026-06-01T12:00:00Z", func(t *testing.T, c *scheduleCluster) {
				c.start(options)
				c.requirePending("12:00")
				test(t, c)
				c.pass(5 * time.Hour)
				c.requirePending("16:00")
			})
		})
	}
}

func TestSchedule_MissedTicks(t *testing.T) {
	for policy, want := range map[string]struct {
		ticks  string
		missed int
	}{"latest": {"10:30", 5}, "all": {"10:25 10:30", 4}} {
		t.Run(policy, func(t *testing.T) {
			options := "every: 5m, missed: " + policy
			for name, interrupt := range map[string]func(c *scheduleCluster, a, b *Relay){
				"outage": func(c *scheduleCluster, a, b *Relay) {
					c.store.Inject(faults.Any, faults.Fault{Hang: true})
					c.pass(31 * time.Minute)
					c.store.Clear()
					c.pass(2 * time.Minute)
					require.Equal(c.t, 2*want.missed, c.total("missed", a, b))
					require.Contains(c.t, c.status(a).LastError, "cannot enqueue a tick")
				},
				"restart": func(c *scheduleCluster, a, b *Relay) {
					a.Stop()
					b.Stop()
					c.pass(31 * time.Minute)
					c.start(options)
					config, err := parseScheduleOptions(options + ", payload: changed")
					require.NoError(c.t, err)
					require.NoError(c.t, c.start(options).Reload(c.t.Context(), config))
					c.pass(time.Minute)
				},
				"clock moves forward": func(c *scheduleCluster, _, _ *Relay) {
					clockShift.Add(int64(26 * time.Minute))
					c.pass(5 * time.Minute)
				},
			} {
				t.Run(name, func(t *testing.T) {
					withScheduleCluster(t, "2026-06-01T10:00:00Z", func(_ *testing.T, c *scheduleCluster) {
						a, b := c.start(options), c.start(options)
						c.forget()
						interrupt(c, a, b)
						c.requirePending(want.ticks)
					})
				})
			}
		})
	}
}

func TestSchedule_DaylightSavingTime(t *testing.T) {
	// In Berlin, the clocks change at 01:00 UTC on both days.
	for start, want := range map[string]string{"2026-03-29T00:00:00Z": "01:00", "2026-10-25T00:00:00Z": "00:30"} {
		withScheduleCluster(t, start, func(t *testing.T, c *scheduleCluster) {
			const options = "cron: 30 2 * * *, time-zone: Europe/Berlin"
			a := c.start(options)
			c.pass(65 * time.Minute)
			c.start(options)
			c.pass(3 * time.Hour)
			c.requirePending(want)
			require.Equal(t, "30 2 * * * Europe/Berlin", c.status(a).Schedule)
			require.Equal(t, "02:30", c.status(a).NextRun.Format("15:04"))
		})
	}
}

func TestSchedule_Overlap(t *testing.T) {
	for policy, want := range map[string]struct {
		before, after      string
		claimable, skipped int
	}{
		"allow": {"10:00 10:01 10:02", "10:03", 3, 0},
		"wait":  {"10:00 10:01 10:02", "10:01 10:02 10:03", 1, 0},
		"skip":  {"10:00", "10:03", 1, 4},
	} {
		withScheduleCluster(t, "2026-06-01T10:00:00Z", func(t *testing.T, c *scheduleCluster) {
			a, b := c.start("every: 1m, overlap: "+policy), c.start("every: 1m, overlap: "+policy)
			c.pass(2 * time.Minute)
			c.requirePending(want.before)
			require.Equal(t, want.claimable, c.work(), policy)
			c.pass(time.Minute)
			c.requirePending(want.after)
			require.Equal(t, want.skipped, c.total("skipped", a, b), policy)
		})
	}
}

func TestSchedule_InvalidSchedules(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:00:00Z", func(t *testing.T, c *scheduleCluster) {
		for options, want := range map[string]string{
			``:                                                      "schedules.s: set exactly one",
			`every: 1m, cron: "@daily"`:                             "schedules.s: set exactly one",
			`every: 500ms`:                                          "schedules.s.every:",
			`every: 1d, time-zone: Asia/Tokyo`:                      "schedules.s.time-zone: has no effect",
			`cron: "@daily", time-zone: Local`:                      "schedules.s.time-zone:",
			`cron: "@daily", time-zone: localtime`:                  "schedules.s.time-zone:",
			`cron: "@daily", time-zone: Berlin`:                     "schedules.s.time-zone:",
			`cron: 0 0 0 * * *`:                                     "schedules.s.cron:",
			`cron: 0 0 30 2 *`:                                      "no date matches",
			`cron: "@every 5m"`:                                     "the every option",
			`cron: TZ=Asia/Tokyo 0 0 * * *`:                         "the time-zone option",
			`every: 1m, catch-up: 0s`:                               "schedules.s.catch-up:",
			`every: 1m, missed: none`:                               "schedules.s.missed:",
			`every: 1m, overlap: replace`:                           "schedules.s.overlap:",
			`every: 1m, attributes: {schedule: x}`:                  "schedules.s.attributes.schedule:",
			`every: 1m, attributes: {a: "\0"}`:                      "schedules.s: ",
			`every: 1m, queue-settings: {completed-retention: 39m}`: "schedules.s.catch-up plus 30m: is 40m",
		} {
			_, err := c.tryStart(options)
			require.ErrorContains(t, err, want, options)
		}
	})
}

func TestSchedule_ReplacesItsDeletedQueue(t *testing.T) {
	for _, overlap := range []string{"allow", "skip"} {
		withScheduleCluster(t, "2030-01-01T00:00:30Z", func(t *testing.T, c *scheduleCluster) {
			c.start("every: 1m, overlap: " + overlap + ", queue-settings: {max-attempts: 3}")
			_, err := c.client.DeleteQueue(t.Context(), access.Caller{}, "s", "", true)
			require.NoError(t, err)
			c.pass(time.Minute)
			c.requirePending("00:01")
			require.EqualValues(t, 3, c.messages()[0].MaxAttempts)
		})
	}
}

func (c *scheduleCluster) reload(r *Relay, config string) {
	parsed, err := Parse([]byte(config), ParseOptions{})
	require.NoError(c.t, err)
	require.NoError(c.t, r.Reload(c.t.Context(), parsed))
	synctest.Wait()
}

func TestSchedule_ReloadKeepsReplacesAndStopsASchedule(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:00:00Z", func(t *testing.T, c *scheduleCluster) {
		r := c.start("every: 10m")
		c.forget()
		c.reload(r, "schedules: {s: {every: 10m}, other: {every: 1h}}")
		c.pass(10 * time.Minute)
		c.requirePending("10:10")

		c.reload(r, "schedules: {s: {every: 15m, catch-up: 1m}}")
		c.pass(10 * time.Minute)
		c.requirePending("10:10 10:15")
		require.Equal(t, 3, c.total("enqueued", r))

		c.reload(r, "{}")
		c.pass(time.Hour)
		c.requirePending("10:10 10:15")
	})
}

func TestSchedule_ReloadRestartsAScheduleThatWaitsForTheClock(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:00:00Z", func(t *testing.T, c *scheduleCluster) {
		r := c.start("every: 10m")
		clockShift.Add(int64(-time.Hour))
		c.pass(10 * time.Minute)
		require.Contains(t, c.status(r).LastError, "waiting for the database clock")
		c.requirePending("10:00")
		c.reload(r, "schedules: {s: {every: 10m}}")
		require.Empty(t, c.status(r).LastError)
		c.requirePending("10:00 09:10")
	})
}

func TestSchedule_StopWaitsForATickAndEndsTheSchedule(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:00:00Z", func(t *testing.T, c *scheduleCluster) {
		c.store.Inject(faults.Enqueue, faults.Fault{Times: 1, Delay: 500 * time.Millisecond})
		r := c.start("every: 1m")
		require.Zero(t, c.total("enqueued", r))
		r.Stop()
		require.Equal(t, 1, c.total("enqueued", r))
		c.pass(5 * time.Minute)
		c.requirePending("10:00")
	})
}

func TestSchedule_StoredSchedulesDoNotDelayAFileSchedule(t *testing.T) {
	withScheduleCluster(t, "2026-06-01T10:00:01Z", func(t *testing.T, c *scheduleCluster) {
		r := c.start("every: 1m, catch-up: 1m")
		c.forget()
		// These are due a second before the file's schedule, and exceed the limit of their queue.
		due := time.Date(2026, 6, 1, 10, 0, 59, 0, time.UTC)
		for i := range 70 {
			spec := schedule.Spec{Queue: "s", Name: fmt.Sprint(i), Every: time.Duration(due.Unix()) * time.Second}
			_, err := r.scheduler.PutSchedule(t.Context(), access.Caller{}, spec)
			require.NoError(t, err)
		}
		c.store.Inject(faults.GetRecords, faults.Fault{Hang: true})
		before := c.store.Calls(faults.GetRecords)
		c.pass(58 * time.Second)
		require.Greater(t, c.store.Calls(faults.GetRecords), before)
		c.pass(time.Second)
		c.requirePending("10:01")
	})
}
