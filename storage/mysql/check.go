package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// serverInfo holds the version and settings that the database reports.
type serverInfo struct {
	version   string
	mariadb   bool
	settings  map[string]string // keyed by lower-case name
	maxPacket int
	// sysdateIsNow is set if SYSDATE is an alias of NOW.
	sysdateIsNow bool
}

// Minimum versions. MariaDB 10.6 added SKIP LOCKED and JSON_TABLE. MySQL 8.0.16 enforces CHECK
// constraints, 8.0.17 added utf8mb4_0900_bin, and 8.0.18 lets unprivileged sessions set
// auto_increment_increment.
var (
	minMariaDB = [3]int{10, 6, 0}
	minMySQL   = [3]int{8, 0, 18}
)

// minPacket is the smallest supported max_allowed_packet. It is MariaDB's default and easily fits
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
func (s serverInfo) checkVersion() error {
	least, name := minMySQL, "MySQL"
	if s.mariadb {
		least, name = minMariaDB, "MariaDB"
	}
	have := parseVersion(s.version)
	for i := range have {
		if have[i] != least[i] {
			if have[i] < least[i] {
				return fmt.Errorf("%s %s is not supported; upgrade to %d.%d.%d or later", name, s.version, least[0], least[1], least[2])
			}
			break
		}
	}
	return nil
}

// parseVersion returns the major, minor and patch numbers. Older MariaDB versions add the prefix
// "5.5.5-" for compatibility.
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

// checkResult holds what checkServer found out about a database that it accepted.
type checkResult struct {
	// unsafe names the settings that can lose acknowledged writes, if any (D9).
	unsafe     string
	durability string
}

// checkServer rejects versions and settings that would violate the contract. A read-only server
// returns ErrUnavailable, because a failover may make it writable.
func checkServer(s serverInfo, t target) (checkResult, error) {
	var res checkResult
	if err := s.checkVersion(); err != nil {
		return res, err
	}
	if s.sysdateIsNow {
		return res, errors.New("the database runs with sysdate-is-now, so an expired lease could be accepted after a lock wait; " +
			"restart it without that option")
	}
	for _, name := range []string{"read_only", "super_read_only", "innodb_read_only"} {
		if s.on(name) {
			return res, fmt.Errorf("%w: the database is read-only (%s is %s); connect to the primary", storage.ErrUnavailable, name, s.settings[name])
		}
	}
	if s.on("log_bin") && strings.EqualFold(s.settings["binlog_format"], "STATEMENT") {
		return res, errors.New("binlog_format is STATEMENT, which does not allow writes at READ COMMITTED; set it to ROW or MIXED")
	}
	if s.maxPacket < minPacket {
		return res, fmt.Errorf("max_allowed_packet is %d bytes, want at least %d", s.maxPacket, minPacket)
	}
	if err := s.checkCluster(t); err != nil {
		return res, err
	}
	var unsafe []string
	bad := func(name string) { unsafe = append(unsafe, name+" is "+s.settings[name]) }
	// MariaDB also accepts the value 3, which is as durable as 1.
	if v := s.settings["innodb_flush_log_at_trx_commit"]; v != "1" && v != "3" {
		bad("innodb_flush_log_at_trx_commit")
	}
	if s.on("log_bin") && s.settings["sync_binlog"] != "1" {
		bad("sync_binlog")
	}
	switch strings.ToUpper(s.settings["innodb_doublewrite"]) {
	case "OFF", "0", "DETECT_ONLY":
		bad("innodb_doublewrite")
	}
	switch strings.ToLower(s.settings["innodb_flush_method"]) {
	case "nosync", "littlesync":
		bad("innodb_flush_method")
	}
	res.unsafe = strings.Join(unsafe, ", ")
	res.durability = "durable: acknowledged writes survive a database crash or power loss (innodb_flush_log_at_trx_commit " +
		s.settings["innodb_flush_log_at_trx_commit"] + ")"
	if res.unsafe != "" {
		res.durability = "UNSAFE: an acknowledged write may be lost (" + res.unsafe + ")"
	}
	return res, nil
}

// checkCluster rejects multi-writer clusters. Row locks are local to a database node, so QueueBox
// replicas on different nodes could lock the same row at once. Galera does not report whether only
// one node takes writes, so the URL must confirm it with cluster=one-writer.
func (s serverInfo) checkCluster(t target) error {
	if s.on("wsrep_on") && !t.oneWriter {
		return errors.New("the database is a Galera node, and row locks are not shared between nodes; " +
			"connect all replicas to the same node and add cluster=one-writer to the URL")
	}
	if s.settings["group_replication_group_name"] != "" && !s.on("group_replication_single_primary_mode") {
		return errors.New("group replication is in multi-primary mode, and row locks are not shared between nodes; " +
			"set group_replication_single_primary_mode to ON")
	}
	return nil
}

// on reports whether a setting exists and is enabled.
func (s serverInfo) on(name string) bool {
	switch strings.ToUpper(s.settings[name]) {
	case "", "OFF", "0", "NO":
		return false
	}
	return true
}
