package ops

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestSchedule_ErrorsNameFlags(t *testing.T) {
	b := serve(t)
	long := strings.Repeat("g", 256)
	for args, flag := range map[string]string{
		"put jobs s --cron=never":                      "--cron",
		"put jobs s --every=1500ms":                    "--every",
		"put jobs s --cron=@daily --time-zone=Mars":    "--time-zone",
		"put jobs s --every=1h --catch-up=1s":          "--catch-up",
		"put jobs s --every=1h --catch-up=30d":         "--catch-up",
		"put jobs s --every=1h --group-key=" + long:    "--group-key",
		"put jobs s --every=1h --attribute=schedule=x": "--attribute",
		"preview --every=1h --count=-1":                "--count",
	} {
		requireFailure(t, b.run(strings.Fields("schedules "+args)...).err, flag+" (")
	}
}

func TestSchedule_ShowsItsOwnerAndSuspension(t *testing.T) {
	fields := scheduleFields(&queueboxv1.Schedule{Owner: "ann", Suspended: true, LastError: "no role"}, "", time.Now())
	require.Subset(t, fields, [][2]string{{"owner", "ann"}, {"next run", "suspended"}, {"last error", "no role"}})

	b := serve(t)
	b.ok("schedules", "put", "jobs", "s", "--cron=@yearly")
	require.Regexp(t, `OWNER\n.* -\n`, b.ok("schedules", "list"))
}

func TestSchedule_TableShowsThePayloadOnRequest(t *testing.T) {
	b := serve(t)
	b.ok("schedules", "put", "jobs", "s", "--cron=@yearly", "--payload=sales")
	require.Regexp(t, `payload +\(not shown; use 'schedules get --payload'\)`, b.ok("schedules", "get", "jobs", "s"))
	require.Regexp(t, `payload +sales\n`, b.ok("schedules", "get", "jobs", "s", "--payload"))
	b.ok("schedules", "put", "jobs", "s", "--cron=@monthly")
	require.Regexp(t, `payload +sales\n`, b.ok("schedules", "get", "jobs", "s", "--payload"))
	b.ok("schedules", "put", "jobs", "s", "--cron=@yearly", "--payload=")
	require.Regexp(t, `payload +\(empty\)`, b.ok("schedules", "get", "jobs", "s", "--payload"))
}
