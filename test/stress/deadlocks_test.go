package stress

import (
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// deadlockText matches a line that reports a deadlock. MySQL's error 1467 is one on an AUTO-INC lock.
var deadlockText = regexp.MustCompile(`(?i).*(deadlock|error (1213|1467)).*`)

// checkDeadlocks searches the logs for deadlocks. A caller sees only UNAVAILABLE, but its replica logs
// the cause. PostgreSQL must have none at all, whereas InnoDB has a few that replicas retry.
func (r *run) checkDeadlocks() {
	for _, text := range r.logs() {
		if at := firstDeadlock(text, r.excused); at >= 0 {
			r.history.Fail(Deadlock, "%.4000s", text[at:])
		}
	}
}

// excuseDeadlocks calls restore, and ignores the deadlocks that are logged meanwhile: dropping the
// tables can deadlock with a replica.
func (r *run) excuseDeadlocks(restore func()) {
	r.checkDeadlocks()
	restore()
	for _, text := range r.logs() {
		r.excused = append(r.excused, deadlockText.FindAllString(text, -1)...)
	}
}

// logs returns the logs of the replicas and of PostgreSQL.
func (r *run) logs() (logs []string) {
	for _, rep := range r.replicas {
		logs = append(logs, rep.server.Log())
	}
	for _, db := range append(r.formerPrimaries, r.database) {
		if p, ok := db.(postgres); ok {
			logs = append(logs, p.Log())
		}
	}
	return logs
}

// firstDeadlock returns the offset of the first line that reports a deadlock and is not excused, or -1.
func firstDeadlock(text string, excused []string) int {
	for _, at := range deadlockText.FindAllStringIndex(text, -1) {
		if !slices.Contains(excused, text[at[0]:at[1]]) {
			return at[0]
		}
	}
	return -1
}

func TestDeadlocks_AreRecognized(t *testing.T) {
	const healthy = "10:00:00 INFO ready\n"
	require.Equal(t, -1, firstDeadlock(healthy, nil))
	for _, line := range []string{
		"ERROR: deadlock detected (SQLSTATE 40P01)",
		"Error 1213 (40001): Deadlock found when trying to get lock; try restarting transaction",
		"Error 1467 (HY000): Failed to read auto-increment value from storage engine",
	} {
		first := "10:00:01 " + line
		text := healthy + first + "\n"
		require.Equal(t, len(healthy), firstDeadlock(text, nil))
		require.Equal(t, -1, firstDeadlock(text, []string{first}))
		require.Equal(t, len(text), firstDeadlock(text+"10:00:02 "+line, []string{first}))
	}
}
