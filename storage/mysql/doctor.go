package mysql

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// Diagnose examines the database without changing it. It also accepts a database that Open would
// refuse. It returns an error only if c is invalid.
func Diagnose(ctx context.Context, c Config) ([]storage.Finding, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return nil, err
	}
	db, err := t.pool(0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = db.Close() }()

	d := &doctor.Database{
		Query: sqlrows.Query(db, checkError), UnixTime: "UNIX_TIMESTAMP()", Age: "TIMESTAMPDIFF(SECOND, %s, UTC_TIMESTAMP())", Seconds: "(%s_us DIV 1000000)",
	}
	var faults doctor.Startup

	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) (_ []storage.Finding, err error) {
			found, err := inspectServer(ctx, t)
			if err != nil {
				return nil, wrapError("connect", err)
			}
			if d.Schema, err = loadSchema(found, c); err == nil {
				faults = checkServer(found, t, d.Schema)
			}
			return nil, err
		}},
		faults.Check(doctor.Version),
		faults.Check(doctor.Settings),
		faults.Check(doctor.Durability),
		{Name: "replication", Run: func(ctx context.Context) ([]storage.Finding, error) { return checkReplication(ctx, d) }},
		faults.Check(doctor.Writability),
		{Name: "schema", Run: d.CheckSchema},
		{Name: "grants", Run: func(ctx context.Context) ([]storage.Finding, error) { return checkGrants(ctx, db, d) }},
		{Name: "counters", Run: d.CheckCounters},
		{Name: "clock", Run: d.CheckClock},
		{Name: "headroom", Run: func(ctx context.Context) ([]storage.Finding, error) { return checkHeadroom(ctx, d, c.MaxConns) }},
		d.SQL("snapshots", checkSQL("snapshots")),
		{Name: "maintenance", Run: d.CheckMaintenance},
	}), nil
}

// checkReplication reports commits that wait for a standby. It warns if other MySQL servers
// replicate from this one asynchronously, because a failover could then lose acknowledged writes.
func checkReplication(ctx context.Context, d *doctor.Database) ([]storage.Finding, error) {
	if rows, err := d.Query(ctx, checkSQL("writable")); err == nil {
		if absent, _ := standbyAbsent(ctx, d.Query, rows[0][2]); absent {
			return []storage.Finding{doctor.Fault(noAcknowledgement, startStandby)}, nil
		}
	}
	// Test for the PROCESS privilege with a statement that requires it. Without the privilege, the
	// process list would silently omit the sessions of other accounts.
	if _, err := d.Query(ctx, "SHOW ENGINE INNODB MUTEX"); err != nil {
		return nil, err
	}
	replicas, err := countProcesses(ctx, d.Query, func(p process) bool { return strings.HasPrefix(p.command, "Binlog Dump") })
	if err != nil || replicas == 0 {
		return nil, err
	}
	semiSync, err := d.Query(ctx,
		"SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_status', 'Rpl_semi_sync_source_status') AND Value = 'ON'")
	if err != nil || len(semiSync) > 0 {
		return nil, err
	}
	return []storage.Finding{doctor.Warning("replication is asynchronous, so a failover can lose acknowledged writes",
		"enable semisynchronous replication, or accept that loss")}, nil
}

// checkHeadroom checks the connection limits of the server and of the account.
func checkHeadroom(ctx context.Context, d *doctor.Database, maxConns int) ([]storage.Finding, error) {
	used, err := d.Query(ctx, "SHOW GLOBAL STATUS LIKE 'Threads_connected'")
	if err != nil || len(used) == 0 {
		return nil, cmp.Or(err, sql.ErrNoRows)
	}
	account, err := d.Query(ctx, "SELECT SUBSTRING_INDEX(CURRENT_USER(), '@', 1)")
	if err != nil {
		return nil, err
	}
	own, err := countProcesses(ctx, d.Query, func(p process) bool { return p.user == account[0][0] })
	if err != nil {
		return nil, err
	}
	limits := fmt.Sprintf(`SELECT 'max_connections', @@max_connections, %s
		UNION ALL SELECT 'max_user_connections', @@max_user_connections, %d FROM DUAL WHERE @@max_user_connections > 0`, used[0][1], own)
	return d.Headroom(limits, maxConns).Run(ctx)
}

// checkGrants tests privileges by preparing statements without running them. It does not read the
// privilege tables in information_schema, because they omit privileges that come from roles.
func checkGrants(ctx context.Context, db *sql.DB, d *doctor.Database) (found []storage.Finding, err error) {
	var database, user, host string
	err = db.QueryRowContext(ctx, `SELECT DATABASE(), QUOTE(REGEXP_REPLACE(CURRENT_USER(), '@[^@]*$', '')),
		QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', -1))`).Scan(&database, &user, &host)
	if err != nil {
		return nil, wrapError("check", err)
	}

	for _, probe := range []string{"SELECT %[2]s FROM %[1]s", "INSERT INTO %s (%s) VALUES (0)", "UPDATE %s SET %s = 0", "DELETE FROM %[1]s"} {
		var denied []string
		for table, columns := range d.Schema.Tables() {
			_, err := db.ExecContext(ctx, "PREPARE probe FROM ?", fmt.Sprintf(probe, table, columns[0]))
			if n := errorNumber(err); n == errTableDenied || n == errColumnDenied {
				denied = append(denied, table)
			} else if err != nil {
				return found, wrapError("check", err)
			}
		}

		if len(denied) > 0 {
			slices.Sort(denied)
			privilege, _, _ := strings.Cut(probe, " ")
			f := doctor.Fault("the account lacks "+privilege+" on "+strings.Join(denied, ", "), "grant it and restart the replicas")
			f.SQL = fmt.Sprintf("GRANT %s ON `%s`.* TO %s@%s;", privilege, database, user, host)
			found = append(found, f)
		}
	}

	// Procedures run as the account that created them, and that account may not exist after a dump
	// is restored. Call a read-only procedure to find out. Missing procedures are left to the
	// schema check.
	if _, err := d.Query(ctx, "CALL queuebox_outcome(0, '', '')"); errorNumber(err) == errNoDefiner {
		found = append(found, doctor.Fault("the account that created the stored procedures does not exist",
			"create it again, or drop the procedures and run queuebox-server migrate"))
	}
	return found, nil
}
