package mysql

import (
	"context"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// process is a row of SHOW PROCESSLIST, whose first columns are the same in MySQL and MariaDB.
type process struct {
	user, database, command string
	seconds                 int
	state, statement        string
}

// countProcesses counts the matching sessions. Without the PROCESS privilege, an account sees only
// its own. It avoids information_schema.processlist, which MySQL 9 fails to read while a running
// statement contains anything outside utf8mb3, such as binary data or an emoji.
func countProcesses(ctx context.Context, query core.Query, match func(process) bool) (n int, err error) {
	rows, err := query(ctx, "SHOW PROCESSLIST")
	for _, row := range rows {
		if len(row) < 8 {
			continue // a proxy may answer with a list of its own
		}
		seconds, _ := strconv.Atoi(row[5]) // NULL for some system threads
		p := process{
			user:      row[1],
			database:  row[3],
			command:   row[4],
			seconds:   seconds,
			state:     row[6],
			statement: row[7],
		}
		if match(p) {
			n++
		}
	}
	return n, err
}

// commitsSlowly reports whether a commit has waited for seconds. It may be queued behind another
// account's commit, in a state that does not name the standby.
func (p process) commitsSlowly() bool {
	if strings.HasPrefix(p.state, "Waiting for semi-sync ACK") {
		return p.seconds > 2
	}
	return strings.EqualFold(p.statement, "COMMIT") && p.seconds > 10
}
