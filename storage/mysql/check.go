package mysql

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage/internal/doctor"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// serverInfo holds the version and settings that the database reports.
type serverInfo struct {
	version   string
	mariadb   bool
	settings  map[string]string // keyed by lower-case name
	maxPacket int
	// sysdateIsNow is set if SYSDATE is an alias of NOW.
	sysdateIsNow bool
	// proceduresHidden is set if the account lacks the EXECUTE privilege on the database. In that
	// case, information_schema may omit stored procedures that exist.
	proceduresHidden bool
	// otherEngines holds the name and storage engine of each table that does not use InnoDB.
	otherEngines [][]string
}

// Minimum versions. MariaDB 10.6 added SKIP LOCKED and JSON_TABLE. MySQL 8.0.33 is the oldest
// release known to pass the conformance suite; 8.0.21 fails it.
var (
	minMariaDB = [3]int{10, 6, 0}
	minMySQL   = [3]int{8, 0, 33}
)

// minPacket is the smallest supported max_allowed_packet. It is MariaDB's default and is well above
// the default --max-payload-bytes.
const minPacket = 16 << 20

// watchedSettings is the query for the server variables that checkServer validates. Some of the
// variables exist only on certain servers.
const watchedSettings = `SHOW GLOBAL VARIABLES WHERE Variable_name IN (
 'max_allowed_packet', 'read_only', 'super_read_only', 'innodb_read_only', 'log_bin', 'binlog_format', 'sync_binlog',
 'innodb_flush_log_at_trx_commit', 'innodb_doublewrite', 'innodb_flush_method',
 'wsrep_on', 'group_replication_single_primary_mode', 'group_replication_group_name')`

// inspectServer reads the server's version and settings over a temporary connection.
func inspectServer(ctx context.Context, t target) (serverInfo, error) {
	db, err := t.pool(0)
	if err != nil {
		return serverInfo{}, err
	}
	defer func() { _ = db.Close() }()
	conn, err := db.Conn(ctx)
	if err != nil {
		return serverInfo{}, err
	}
	defer func() { _ = conn.Close() }()
	return readServerInfo(ctx, conn)
}

func readServerInfo(ctx context.Context, conn *sql.Conn) (serverInfo, error) {
	s := serverInfo{settings: map[string]string{}}
	var before, after time.Time
	var slept int
	// Read SYSDATE twice to detect whether it advances during a statement. The select list is
	// evaluated left to right, so SLEEP runs between the two readings.
	err := queryRow(ctx, conn, "SELECT VERSION(), SYSDATE(6), SLEEP(0.002), SYSDATE(6)", nil, &s.version, &before, &slept, &after)
	if err != nil {
		return s, err
	}
	s.sysdateIsNow = !after.After(before)
	s.mariadb = isMariaDB(s.version)

	// Test for the EXECUTE privilege by calling a procedure that does not exist. The error code
	// shows whether the account has the privilege, either directly or through a role.
	_, err = conn.ExecContext(ctx, "CALL queuebox_privilege_probe()")
	s.proceduresHidden = errorNumber(err) == errRoutineDenied

	s.otherEngines, err = sqlrows.Text(ctx, conn,
		"SELECT table_name, engine FROM information_schema.tables WHERE table_schema = DATABASE() AND engine <> 'InnoDB'")
	if err != nil {
		return s, err
	}

	rows, err := conn.QueryContext(ctx, watchedSettings)
	if err != nil {
		return s, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var name, value string
		if err := rows.Scan(&name, &value); err != nil {
			return s, err
		}
		s.settings[strings.ToLower(name)] = value
	}

	s.readPacket()
	return s, rows.Err()
}

func isMariaDB(version string) bool { return strings.Contains(strings.ToLower(version), "mariadb") }

func (s *serverInfo) readPacket() { s.maxPacket, _ = strconv.Atoi(s.settings["max_allowed_packet"]) }

// collation returns a collation that compares bytes and does not ignore trailing spaces.
func (s serverInfo) collation() string {
	if s.mariadb {
		return "utf8mb4_nopad_bin"
	}
	return "utf8mb4_0900_bin"
}

// checkVersion rejects versions that are too old.
func (s serverInfo) checkVersion() (faults doctor.Startup) {
	least, name := minMySQL, "MySQL"
	if s.mariadb {
		least, name = minMariaDB, "MariaDB"
	}
	have := parseVersion(s.version)
	for i := range have {
		if have[i] != least[i] {
			if have[i] < least[i] {
				faults.Add(doctor.Version, name+" "+s.version+" is not supported", fmt.Sprintf("upgrade to %d.%d.%d or later", least[0], least[1], least[2]), "")
			}
			break
		}
	}
	return faults
}

// parseVersion returns the major, minor and patch numbers. It ignores the prefix "5.5.5-", which
// older MariaDB versions add for compatibility.
func parseVersion(version string) (out [3]int) {
	if rest, ok := strings.CutPrefix(version, "5.5.5-"); ok {
		version = rest
	}
	for i, part := range strings.SplitN(version, ".", 3) {
		end := strings.IndexFunc(part, func(r rune) bool { return r < '0' || r > '9' })
		if end >= 0 {
			part = part[:end]
		}
		out[i], _ = strconv.Atoi(part)
	}
	return out
}

// checkServer returns a fault for each version or setting under which QueueBox cannot keep its
// guarantees.
func checkServer(s serverInfo, t target, expected *schema.Schema) doctor.Startup {
	faults := s.checkVersion()
	// set records a fault for a variable that SET GLOBAL can change.
	set := func(check, name, value string) {
		faults.Add(check, name+" is "+s.settings[name], "set it to "+value+", also in the server's option file", "SET GLOBAL "+name+" = "+value+";")
	}
	// restart records a fault for an unsafe variable that only a restart can change.
	restart := func(name string) {
		faults.Add(doctor.Durability, name+" is "+s.settings[name], "restart the database without that option", "")
	}

	if s.sysdateIsNow {
		faults.Add(doctor.Settings, "the database runs with sysdate-is-now, so an expired lease could be accepted after a lock wait",
			"restart it without that option", "")
	}
	for _, name := range []string{"read_only", "super_read_only", "innodb_read_only"} {
		if s.on(name) {
			faults.Add(doctor.Writability, fmt.Sprintf("the database is read-only (%s is %s)", name, s.settings[name]), "connect to the primary", "")
		}
	}

	// QueueBox's sessions use READ COMMITTED. At that isolation level, InnoDB rejects writes if the
	// binary log is statement-based.
	if s.on("log_bin") && strings.EqualFold(s.settings["binlog_format"], "STATEMENT") {
		set(doctor.Settings, "binlog_format", "'ROW'")
	}
	if s.maxPacket < minPacket {
		set(doctor.Settings, "max_allowed_packet", strconv.Itoa(minPacket))
	}

	// Row locks protect claims only if all QueueBox replicas use the same Galera node. QueueBox
	// cannot check this condition, so the operator must confirm it with cluster=one-writer in the URL.
	if s.on("wsrep_on") && !t.oneWriter {
		faults.Add(doctor.Settings, "the database is a Galera node, and row locks are not shared between nodes",
			"connect all replicas to the same node and add cluster=one-writer to the URL", "")
	}
	if s.settings["group_replication_group_name"] != "" && !s.on("group_replication_single_primary_mode") {
		faults.Add(doctor.Settings, "group replication is in multi-primary mode, and row locks are not shared between nodes",
			"set group_replication_single_primary_mode to ON", "")
	}

	for _, row := range s.otherEngines {
		if table, engine := row[0], row[1]; expected.Tables()[table] != nil {
			faults.Add(doctor.Settings, "table "+table+" uses the storage engine "+engine,
				"convert it to InnoDB, because QueueBox needs transactions and row locks", "ALTER TABLE "+table+" ENGINE = InnoDB;")
		}
	}

	// The value 1 flushes the redo log at every commit. The value 3, which only MariaDB supports,
	// is equally durable.
	if v := s.settings["innodb_flush_log_at_trx_commit"]; v != "1" && v != "3" {
		set(doctor.Durability, "innodb_flush_log_at_trx_commit", "1")
	}
	if s.on("log_bin") && s.settings["sync_binlog"] != "1" {
		set(doctor.Durability, "sync_binlog", "1")
	}
	switch strings.ToUpper(s.settings["innodb_doublewrite"]) {
	case "OFF", "0", "DETECT_ONLY":
		restart("innodb_doublewrite")
	}
	switch strings.ToLower(s.settings["innodb_flush_method"]) {
	case "nosync", "littlesync":
		restart("innodb_flush_method")
	}

	return faults
}

// durability describes the server's durability settings for storage.Capabilities.Durability.
func (s serverInfo) durability(faults doctor.Startup) string {
	return faults.Durability("innodb_flush_log_at_trx_commit " + s.settings["innodb_flush_log_at_trx_commit"])
}

// on reports whether a setting exists and is enabled.
func (s serverInfo) on(name string) bool {
	switch strings.ToUpper(s.settings[name]) {
	case "", "OFF", "0", "NO":
		return false
	}
	return true
}
