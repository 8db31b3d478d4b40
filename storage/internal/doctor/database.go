package doctor

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
)

// maxSkew is the largest acceptable difference between the database clock and the local clock.
const maxSkew = 5 * time.Second

// Database implements the checks that the SQL backends share.
type Database struct {
	Query  core.Query
	Schema *schema.Schema
	// UnixTime is the SQL expression for the database clock, in whole seconds since 1970.
	UnixTime string
	// Age is the format of an SQL expression for the age of a timestamp, in seconds. Its %s stands
	// for the timestamp.
	Age string
	// Seconds is the format of an SQL expression that converts a duration column of the queue table
	// to seconds, such as "(%s_us / 1000000)". Its %s stands for the column name without a unit
	// suffix, such as completed_retention.
	Seconds string
	// FinishFilter is the condition that a query must include to use the indexes on finish_time:
	// "AND" followed by their predicate. It is empty if they are not partial.
	FinishFilter string
	// IncomingSeq is the column that numbers the rows of the incoming table. The default is id.
	IncomingSeq string
	// SkipLocked is the table hint, if one is needed, with which a read neither waits for uncommitted
	// rows nor returns them.
	SkipLocked string
}

// SQL returns a check that runs a query. Each result row is a finding with four columns: severity,
// problem, remedy and the remedy's SQL.
func (d *Database) SQL(name, query string) Check {
	return Check{Name: name, Run: func(ctx context.Context) ([]storage.Finding, error) {
		rows, err := d.Query(ctx, query)
		found := make([]storage.Finding, len(rows))
		for i, r := range rows {
			found[i] = storage.Finding{Severity: storage.Severity(r[0]), Problem: r[1], Remedy: r[2], SQL: r[3]}
		}
		return found, err
	}}
}

// CheckSchema reports a foreign schema, an unsupported schema version and missing objects.
func (d *Database) CheckSchema(ctx context.Context) (found []storage.Finding, err error) {
	state, err := d.Schema.Inspect(ctx, d.Query)
	versions := fmt.Sprintf("the schema has version %d, and this build requires %d", state.Version, d.Schema.Version)
	switch {
	case err != nil:
		return nil, err
	case state.Foreign != "":
		found = append(found, Fault(state.Foreign.Describe()))
	case state.Unrecorded:
		found = append(found, Fault(schema.UnrecordedProblem, schema.UnrecordedRemedy))
	case state.Version == 0:
		found = append(found, Fault("the database has no QueueBox schema", "check --storage, or run queuebox-server migrate"))
	case state.Version < d.Schema.Version:
		found = append(found, Fault(versions, "run queuebox-server migrate"))
	case !d.Schema.Supports(state.Version):
		found = append(found, Fault(versions, "upgrade queuebox-server"))
	case len(state.Missing) > 0:
		found = append(found, Fault(state.Missing.Describe(len(state.Missing))))
	}
	if state.ProceduresHidden {
		found = append(found, Skipped("this role cannot see whether the stored procedures exist",
			`grant what "Privileges" lists in the engine's page under docs/reference`))
	}
	return found, nil
}

// Headroom returns a check that warns if fewer than maxConns connections are free for another
// replica. The query must return one row per connection limit, with three columns: the limit's name,
// its value and the number of connections in use.
func (d *Database) Headroom(query string, maxConns int) Check {
	needed := cmp.Or(maxConns, 10)
	return Check{Name: "headroom", Run: func(ctx context.Context) (found []storage.Finding, err error) {
		rows, err := d.Query(ctx, query)
		for _, r := range rows {
			limit, _ := strconv.Atoi(r[1])
			used, _ := strconv.Atoi(r[2])
			if limit-used < needed {
				found = append(found, Warning(
					fmt.Sprintf("%s allows %d connections and %d are in use; another replica needs up to %d", r[0], limit, used, needed),
					"raise that limit or lower --max-conns"))
			}
		}
		return found, err
	}}
}

// CheckSkew compares the database clock with the local clock. The now function reads the database
// clock.
func CheckSkew(now func() (time.Time, error)) ([]storage.Finding, error) {
	start := time.Now() //nolint:forbidigo // the check compares the two clocks
	database, err := now()
	// The database read its clock at some point during the query, so allow for the query's duration.
	if skew := database.Sub(start); err == nil && (skew < -maxSkew || skew > maxSkew+time.Since(start)) {
		return []storage.Finding{Warning(fmt.Sprintf("the database clock differs from this host's clock by %v", skew.Round(time.Second)),
			"synchronize both clocks with NTP; leases, delays and expiry use the database clock")}, nil
	}
	return nil, err
}

// CheckClock compares the database clock with the local clock and with stored timestamps.
func (d *Database) CheckClock(ctx context.Context) (found []storage.Finding, err error) {
	found, err = CheckSkew(func() (time.Time, error) {
		seconds, err := d.Query.Int(ctx, "SELECT "+d.UnixTime)
		return time.Unix(seconds, 0), err
	})
	if err != nil {
		return nil, err
	}
	future, err := d.count(ctx, rowCheck{"message", d.age("create_time") + " < -60", Warning(
		"messages created in the future",
		"the database clock was set back; correct it if it is wrong; otherwise, existing delays and leases can end late")})
	return append(found, future...), err
}

// CheckMaintenance looks for rows that the maintenance jobs should have processed. The jobs write
// no heartbeat, so such rows are the only evidence that they are not running.
func (d *Database) CheckMaintenance(ctx context.Context) ([]storage.Finding, error) {
	found, err := d.checkIngestion(ctx)
	if err != nil {
		return nil, err
	}
	// overdue returns an SQL condition that is true if a queue's oldest row in the given table is
	// more than an hour past its retention period.
	overdue := func(table, filter string) string {
		oldest := fmt.Sprintf("(SELECT MIN(f.finish_time) FROM %s%s AS f %s WHERE f.queue_id = t.queue_id %s)",
			d.Schema.Prefix, table, d.Schema.NoLock, filter)
		return fmt.Sprintf("(%s > 0 AND %s > %[1]s + 3600)", fmt.Sprintf(d.Seconds, table+"_retention"), d.age(oldest))
	}
	more, err := d.count(ctx,
		rowCheck{"message", "state = 3 AND " + d.age("settle_time") + " > 300", Fault(
			"settlements from client transactions not finished after 5 minutes", MaintenanceRemedy)},
		rowCheck{"incoming", "refusal IS NOT NULL", Warning(
			"messages from client transactions that were refused", `run "queuebox-server refused list", then "refused retry" or "refused discard"`)},
		rowCheck{"message", "state = 0 AND " + d.age("expire_time") + " > 3600 AND " + d.age("create_time") + " > 3600", Warning(
			"messages still pending an hour after they expired", MaintenanceRemedy)},
		rowCheck{"queue", overdue("completed", d.FinishFilter) + " OR " + overdue("dead", "AND f.state = 4 "+d.FinishFilter), Warning(
			"queues with messages an hour past their retention period", MaintenanceRemedy)},
	)
	return append(found, more...), err
}

func (d *Database) checkIngestion(ctx context.Context) ([]storage.Finding, error) {
	seq := cmp.Or(d.IncomingSeq, "id")
	rows := fmt.Sprintf("FROM %sincoming AS t %s WHERE refusal IS NULL", d.Schema.Prefix, d.SkipLocked)
	last, err := d.Query.Int(ctx, fmt.Sprintf("SELECT COALESCE(MAX(%s), 0) %s", seq, rows))
	if err != nil {
		return nil, err
	}
	count := func(condition string) Count {
		return func() (int64, error) { return d.Query.Int(ctx, "SELECT COUNT(*) "+rows+" AND "+condition) }
	}
	return CheckIngestion(ctx, count(fmt.Sprintf("%s <= %d", seq, last)), count(d.age("create_time")+" > 300"))
}

func (d *Database) age(timestamp string) string { return fmt.Sprintf(d.Age, timestamp) }

// rowCheck yields a finding if any row of the table meets the condition. The condition can refer to
// the table as t.
type rowCheck struct {
	table, condition string
	finding          storage.Finding
}

// count returns the finding of each check that matches at least one row. It appends the number of
// matching rows to the finding's Problem text.
func (d *Database) count(ctx context.Context, checks ...rowCheck) (found []storage.Finding, err error) {
	for _, c := range checks {
		n, err := d.Query.Int(ctx, fmt.Sprintf("SELECT COUNT(*) FROM %s%s AS t %s WHERE %s", d.Schema.Prefix, c.table, d.Schema.NoLock, c.condition))
		if err != nil {
			return found, err
		}
		if n > 0 {
			c.finding.Problem += fmt.Sprintf(": %d", n)
			found = append(found, c.finding)
		}
	}
	return found, nil
}
