package ops

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protoreflect"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestQueue_CreatePauseResume(t *testing.T) {
	b := serve(t)
	created := b.object("queues", "create", "jobs", "--lease=45s", "--max-attempts=3", "--retry-min=2s")
	require.Equal(t, "jobs", created["queue"])
	require.Equal(t, "45000", created["defaultLeaseMs"])
	require.InDelta(t, 3, created["maxAttempts"], 0)
	require.Equal(t, "2000", created["retryPolicy"].(map[string]any)["minBackoffMs"])
	require.Equal(t, false, created["paused"], "zero-valued fields must be included")

	require.Contains(t, b.ok("queues", "get", "jobs"), "lease           45s (1s to 12h)\n")
	require.Regexp(t, `(?m)^QUEUE +STATE +LEASE.*\njobs +active +45s +3 +2s to 1h `, b.ok("queues", "list"))

	require.Contains(t, b.ok("queues", "pause", "jobs"), "jobs is paused")
	require.Equal(t, true, b.object("queues", "get", "jobs")["paused"])
	require.Contains(t, b.ok("queues", "list"), "paused")
	require.Contains(t, b.ok("queues", "resume", "jobs"), "jobs is active")
	require.Equal(t, true, b.object("queues", "pause", "jobs")["paused"])
	require.Equal(t, false, b.object("queues", "resume", "jobs")["paused"])
}

func TestQueues_UnlimitedMustBeRequested(t *testing.T) {
	b := serve(t)
	require.Regexp(t, `(?s)max attempts +20\n.*jitter 0.2\n`, b.ok("queues", "create", "default", "--retry-min=2s"))
	for _, value := range []string{"unlimited", "0"} {
		require.Regexp(t, `(?s)max attempts +unlimited\n.*jitter 0\n.*keep dead +forever`,
			b.ok("queues", "create", value, "--max-attempts", value, "--dead-retention="+value, "--retry-jitter=0"))
	}
	require.Regexp(t, `max attempts +unlimited`, b.ok("queues", "update", "default", "--max-attempts=unlimited"))
}

func TestQueues_UpdateKeepsOmittedSettings(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs", "--retry-min=2s", "--retry-max=20m", "--retry-jitter=0.5", "--max-attempts=7")
	changed := b.object("queues", "update", "jobs", "--retry-max=30m", "--dead-retention=3d")
	policy := changed["retryPolicy"].(map[string]any)
	require.Equal(t, "2000", policy["minBackoffMs"], "omitted policy fields must be unchanged")
	require.Equal(t, "1800000", policy["maxBackoffMs"])
	require.InDelta(t, 0.5, policy["jitter"], 0)
	require.InDelta(t, 7, changed["maxAttempts"], 0)
	require.Equal(t, "259200000", changed["deadRetentionMs"])
	require.Contains(t, b.ok("queues", "get", "jobs"), "keep dead       3d\n")
	require.InDelta(t, 0, b.object("queues", "update", "jobs", "--max-attempts=0")["maxAttempts"], 0, "an explicit zero must be applied")
}

func TestQueue_LimitsAndOrdering(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs", "--ordering=block-on-dead", "--max-in-flight=1000", "--max-claims-per-second=2.5")
	text := b.ok("queues", "get", "jobs")
	require.Contains(t, text, "ordering        block-on-dead\n")
	require.Contains(t, text, "max in flight   1,000\n")
	require.Contains(t, text, "max claims      2.5/s\n")
	text = b.ok("queues", "update", "jobs", "--ordering=skip-dead", "--max-in-flight=0")
	require.Contains(t, text, "ordering        skip-dead\n")
	require.Contains(t, text, "max in flight   unlimited\n")
	require.Contains(t, text, "max claims      2.5/s\n")
}

// saveOutput returns the flag that passes one command's output to another.
func saveOutput(t *testing.T, output string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "saved.json")
	require.NoError(t, os.WriteFile(path, []byte(output), 0o600))
	return "--file=" + path
}

func TestQueue_IsCopiedThroughAFile(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs", "--max-attempts=unlimited", "--retry-jitter=0", "--group-override=a=7")
	want := b.object("queues", "get", "jobs")
	file := saveOutput(t, b.ok("queues", "get", "jobs", "-o", "json"))
	require.Equal(t, want, b.object("queues", "update", "jobs", file))

	b.ok("queues", "create", "updated")
	for command, name := range map[string]string{"create": "created", "update": "updated"} {
		got := b.object("queues", command, name, file)
		for _, key := range []string{"queue", "etag", "createTime"} {
			got[key] = want[key]
		}
		require.Equal(t, want, got)
	}

	text := b.ok("queues", "update", "jobs", "--lease=30s", "--reset=max-attempts", "--group-override=none")
	require.Contains(t, text, "max attempts    20\n")
	require.Contains(t, text, "by operator     lease, retry-jitter, group-override\n")
	require.NotContains(t, text, "a=7")
	requireFailure(t, b.run("queues", "update", "jobs", file).err, "ETAG_MISMATCH")
	requireUsage(t, b.run("queues", "update", "jobs", "--reset=attempts").err, "--reset")
}

func TestQueues_ScheduleIsCopiedThroughAFile(t *testing.T) {
	b := serve(t)
	b.ok("schedules", "put", "jobs", "s", "--cron=@yearly", "--payload=hi", "--overlap=skip", "--attribute=a=b")
	want := b.object("schedules", "get", "jobs", "s", "--payload")
	file := saveOutput(t, b.ok("schedules", "get", "jobs", "s", "--payload", "-o", "json"))
	b.ok("schedules", "put", "jobs", "copy", file)
	want["name"] = "copy"
	require.Equal(t, want, b.object("schedules", "get", "jobs", "copy", "--payload"))

	b.ok("schedules", "put", "jobs", "copy", file, "--every=1h", "--payload=")
	require.Empty(t, b.object("schedules", "get", "jobs", "copy", "--payload")["payload"])
}

func TestQueues_UpdateChecksEtag(t *testing.T) {
	b := serve(t)
	etag := b.object("queues", "create", "jobs")["etag"].(string)
	b.ok("queues", "update", "jobs", "--max-attempts=4", "--etag", etag)
	for _, setting := range []string{"--max-attempts=5", "--retry-min=5s"} {
		got := b.run("queues", "update", "jobs", setting, "--etag", etag)
		requireFailure(t, got.err, "ETAG_MISMATCH")
		require.ErrorContains(t, got.err, "'queues get' shows")
	}
	require.InDelta(t, 4, b.object("queues", "get", "jobs")["maxAttempts"], 0)
}

// Concurrent updates to different retry policy fields must both take effect.
func TestQueues_ConcurrentRetryPolicyUpdates(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs")
	done := make(chan error, 2)
	for _, setting := range []string{"--retry-min=3s", "--retry-jitter=0.7"} {
		go func() { done <- b.run("queues", "update", "jobs", setting).err }()
	}
	require.NoError(t, <-done)
	require.NoError(t, <-done)
	policy := b.object("queues", "get", "jobs")["retryPolicy"].(map[string]any)
	require.Equal(t, "3000", policy["minBackoffMs"])
	require.InDelta(t, 0.7, policy["jitter"], 0)
}

// Every Queue setting must have a flag that sets only that field.
func TestQueues_EverySettingHasAFlag(t *testing.T) {
	fields := map[string]bool{}
	for _, s := range settingFlags() {
		fields[s.field] = true
	}
	d := (&queueboxv1.Queue{}).ProtoReflect().Descriptor().Fields()
	for i := range d.Len() {
		switch name := string(d.Get(i).Name()); name {
		case "queue", "paused", "create_time", "etag", "owners": // not set through settings flags
		case "retry_policy":
			p := d.Get(i).Message().Fields()
			for k := range p.Len() {
				require.True(t, fields["retry_policy."+string(p.Get(k).Name())], "no flag sets %s", p.Get(k).Name())
			}
		default:
			require.True(t, fields[name], "no flag sets %s", name)
		}
	}

	values := map[string]string{"ordering": "block-on-dead", "retry-multiplier": "3", "retry-jitter": "0.3", "max-claims-per-second": "2.5", "group-override": "a=7"}
	for _, s := range settingFlags() {
		value := "7"
		if given, ok := values[s.flag]; ok {
			value = given
		} else if strings.HasSuffix(s.field, "_ms") {
			value = "7s"
		}
		var c Commands
		p, err := kong.New(&c, Limits())
		require.NoError(t, err)
		_, err = p.Parse([]string{"queues", "create", "jobs", "--" + s.flag, value})
		require.NoError(t, err, s.flag)
		q, given, err := c.Queues.Create.queue(&Env{}, "")
		require.NoError(t, err)
		require.True(t, given)
		require.Equal(t, s.flag, ownedBy(q, queueboxv1.SettingOwner_SETTING_OWNER_OPERATOR))
		q.Owners = nil
		m := q.ProtoReflect()
		path, inPolicy := strings.CutPrefix(s.field, "retry_policy.")
		if inPolicy {
			m = q.GetRetryPolicy().ProtoReflect()
		} else {
			q.RetryPolicy = nil
		}
		set := 0
		m.Range(func(protoreflect.FieldDescriptor, protoreflect.Value) bool {
			set++
			return true
		})
		require.Equal(t, 1, set, s.flag)
		require.True(t, m.Has(m.Descriptor().Fields().ByName(protoreflect.Name(path))), s.flag)
	}
}

func TestQueueStats(t *testing.T) {
	b := serve(t)
	b.fill(3)
	b.claim()
	b.ok("queues", "create", "empty")
	b.waitForStats()
	st := b.object("queues", "stats", "jobs")
	require.Equal(t, "jobs", st["queue"])
	require.Equal(t, "2", st["readyCount"])
	require.Equal(t, "1", st["leasedCount"])
	require.Equal(t, "0", st["deadCount"])
	all := b.objects("queues", "stats")
	require.Len(t, all, 2)
	text := b.ok("queues", "stats")
	require.Regexp(t, `SCHEDULED +RETRYING +BLOCKED +RUNNING +LEASE-EXPIRED .* WAITING CLAIMS\n`, text)
	require.Regexp(t, `(?m)^jobs +no +2 +0 +0 +0 +1 +0 +0 +0 `, text)
	require.Regexp(t, `(?m)^empty +no +0 +0 +0 +0 +0 +0 +0 +0 +- +- +0$`, text)
	requireFailure(t, b.run("queues", "stats", "jobs", "nowhere").err, `queue "nowhere" not found`)
}

func TestWatch(t *testing.T) {
	b := serve(t)
	b.fill(2)
	b.waitForStats()
	got := b.objects("watch", "jobs", "--every=10ms", "--count=3")
	require.Len(t, got, 3)
	for _, o := range got {
		require.Equal(t, "jobs", o["queue"])
		require.Equal(t, "2", o["readyCount"])
	}
	text := b.ok("watch", "--every=10ms", "--count=2")
	require.Regexp(t, `^TIME +QUEUE +PAUSED +READY .*\n(\d\d:\d\d:\d\d +jobs +no +2 .*\n){2}$`, text)

	b.env.NewContext = func() (context.Context, context.CancelFunc) {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		return ctx, cancel
	}
	require.NoError(t, b.run("watch", "--every=10ms").err, "an interrupt is not an error")
	requireUsage(t, b.run("watch", "--every=0").err, "--every")
}

func TestQueues_WatchSurvivesServerRestart(t *testing.T) {
	polls := 0
	b := serveFake(t, &fake{stats: func() (*queueboxv1.GetQueueStatsResponse, error) {
		if polls++; polls == 2 || polls == 3 {
			return nil, unavailable(t)
		}
		return &queueboxv1.GetQueueStatsResponse{ReadyCount: int64(polls)}, nil
	}})
	got := b.run("watch", "jobs", "--every=10ms", "--count=5", "-o", "json")
	require.NoError(t, got.err)
	require.Len(t, objects(t, got.stdout), 3)
	require.Equal(t, 1, strings.Count(got.stderr, "(DRAINING); retrying\n"))
	require.Contains(t, got.stderr, b.addr+" is reachable again\n")
}

func TestQueuesErrors(t *testing.T) {
	b := serve(t)
	requireFailure(t, b.run("queues", "get", "nowhere").err, "not found (QUEUE_NOT_FOUND); 'queues list' shows")
	b.ok("queues", "create", "jobs")
	requireFailure(t, b.run("queues", "create", "jobs").err, "QUEUE_EXISTS")
	requireFailure(t, b.run("queues", "update", "jobs", "--min-lease=2h", "--max-lease=1h").err, "--min-lease (queue.min_lease_ms): is 7200000; it must be between")
	requireUsage(t, b.run("queues", "update", "jobs").err, "at least one setting")
	requireUsage(t, b.run("queues", "create", "x", "--lease=1500us").err, "--lease: want whole milliseconds")
	requireUsage(t, b.run("queues", "create", "x", "--lease=-1s").err, "--lease: must not be negative")
	requireUsage(t, b.run("queues", "create", "x", "--ordering=none").err, `must be one of "skip-dead","block-on-dead"`)
	requireUsage(t, b.run("queues", "get").err, "<queue>")
}

func TestDeleteQueue(t *testing.T) {
	b := serve(t)
	b.enqueue("x")
	requireUsage(t, b.run("queues", "delete", "jobs", "--force").err, "pass --yes")
	requireFailure(t, b.run("queues", "delete", "", "--yes").err, "is required")
	requireFailure(t, b.run("queues", "delete", "jobs", "--yes").err, "dead messages (QUEUE_NOT_EMPTY); process or purge")
	requireFailure(t, b.run("queues", "delete", "jobs", "--force", "--yes", "--etag=v1").err, "ETAG_MISMATCH")
	require.Equal(t, "jobs was deleted\n", b.ok("queues", "delete", "jobs", "--force", "--yes"))
	require.Empty(t, b.objects("queues", "list"))
}

func TestQueue_StatsMarkEstimates(t *testing.T) {
	row := statsRow("jobs", &queueboxv1.GetQueueStatsResponse{
		BlockedCount:      10_000_000,
		LeasedCount:       2,
		OldestDueAgeMs:    20_000,
		EstimatedStatuses: []queueboxv1.MessageStatus{queueboxv1.MessageStatus_MESSAGE_STATUS_BLOCKED},
	})
	require.Subset(t, row, []string{"~" + count(10_000_000), "2", "20s"})
}
