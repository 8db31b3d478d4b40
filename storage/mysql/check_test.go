package mysql_test

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
)

// validSettings returns valid server settings, overridden by the given name/value pairs.
func validSettings(change ...string) map[string]string {
	s := map[string]string{
		"max_allowed_packet": "16777216", "read_only": "OFF", "innodb_read_only": "OFF", "log_bin": "ON", "binlog_format": "ROW",
		"sync_binlog": "1", "innodb_flush_log_at_trx_commit": "1", "innodb_doublewrite": "ON", "innodb_flush_method": "O_DIRECT",
		"wsrep_on": "OFF",
	}
	for i := 0; i < len(change); i += 2 {
		s[change[i]] = change[i+1]
	}
	return s
}

const anyURL = "mysql://someone@db/q"

func TestMinimumVersion(t *testing.T) {
	for version, good := range map[string]bool{
		"10.6.0-MariaDB": true, "10.11.19-MariaDB-0+deb12u1": true, "5.5.5-10.6.12-MariaDB": true, "11.8.2-MariaDB-ubu2404": true,
		"10.5.29-MariaDB": false, "5.5.5-10.3.39-MariaDB": false, "12.0.2-MariaDB": true,
		"8.0.33": true, "8.0.43-0ubuntu0.24.04.1": true, "8.4.6": true, "9.5.0": true, "8.1.0-cluster": true,
		"8.0.32": false, "8.0.20": false, "8.0.1-dmr": false, "5.7.44-log": false, "8.0.11-TiDB-v8.5.3": false, "nonsense": false,
	} {
		_, _, err := mysql.CheckServer(version, validSettings(), false, anyURL)
		require.Equal(t, good, err == nil, "%s: %v", version, err)
		if !good {
			require.ErrorContains(t, err, "or later")
		}
	}
}

// Rules: D9
func TestCheck_UnsafeSettingsAreNamed(t *testing.T) {
	for _, c := range []struct{ name, value string }{
		{"innodb_flush_log_at_trx_commit", "2"},
		{"innodb_flush_log_at_trx_commit", "0"},
		{"sync_binlog", "0"},
		{"sync_binlog", "100"},
		{"innodb_doublewrite", "OFF"},
		{"innodb_doublewrite", "0"},
		{"innodb_doublewrite", "DETECT_ONLY"},
		{"innodb_flush_method", "nosync"},
	} {
		unsafe, durability, err := mysql.CheckServer("8.4.6", validSettings(c.name, c.value), false, anyURL)
		require.NoError(t, err)
		require.Equal(t, c.name+" is "+c.value, unsafe)
		require.Contains(t, durability, "UNSAFE")
	}
	for _, settings := range []map[string]string{
		validSettings(),
		validSettings("innodb_flush_log_at_trx_commit", "3"),
		validSettings("log_bin", "OFF", "sync_binlog", "0"),
		validSettings("innodb_doublewrite", "DETECT_AND_RECOVER"),
		validSettings("innodb_doublewrite", "fast"),
	} {
		unsafe, durability, err := mysql.CheckServer("10.11.19-MariaDB", settings, false, anyURL)
		require.NoError(t, err)
		require.Empty(t, unsafe)
		require.Contains(t, durability, "durable")
	}
}

// Settings that would violate the contract fail startup with an error that names them.
func TestRefusedSettings(t *testing.T) {
	primary := map[string]string{"group_replication_group_name": "x", "group_replication_single_primary_mode": "ON"}
	for _, c := range []struct {
		why          string
		settings     map[string]string
		sysdateIsNow bool
		url          string
		want         string // empty if the settings are accepted
	}{
		{why: "frozen SYSDATE", settings: validSettings(), sysdateIsNow: true, want: "sysdate-is-now"},
		{why: "a replica", settings: validSettings("read_only", "ON"), want: "read_only is ON"},
		{why: "a replica of MariaDB 12", settings: validSettings("read_only", "NO_LOCK"), want: "read_only is NO_LOCK"},
		{why: "a replica of MySQL", settings: validSettings("super_read_only", "1"), want: "super_read_only is 1"},
		{why: "repair", settings: validSettings("innodb_read_only", "ON"), want: "innodb_read_only is ON"},
		{why: "statement-based binary log", settings: validSettings("binlog_format", "STATEMENT"), want: "binlog_format is STATEMENT"},
		{why: "binary log off", settings: validSettings("binlog_format", "STATEMENT", "log_bin", "OFF")},
		{why: "packets", settings: validSettings("max_allowed_packet", "1048576"), want: "max_allowed_packet is 1048576"},
		{why: "Galera", settings: validSettings("wsrep_on", "ON"), want: "cluster=one-writer"},
		{why: "Galera with one writer", settings: validSettings("wsrep_on", "ON"), url: anyURL + "?cluster=one-writer"},
		{why: "single-primary group", settings: merged(validSettings(), primary)},
		{
			why: "multi-primary group", settings: merged(validSettings(), primary, map[string]string{"group_replication_single_primary_mode": "OFF"}),
			want: "group_replication_single_primary_mode",
		},
		{why: "group replication inactive", settings: validSettings("group_replication_group_name", "", "group_replication_single_primary_mode", "OFF")},
	} {
		url := c.url
		if url == "" {
			url = anyURL
		}
		_, _, err := mysql.CheckServer("8.4.6", c.settings, c.sysdateIsNow, url)
		if c.want == "" {
			require.NoError(t, err, c.why)
			continue
		}
		require.ErrorContains(t, err, c.want, c.why)
		require.NotErrorIs(t, err, storage.ErrUnsafeDurability, "--allow-unsafe-durability must not override it")
	}
	_, _, err := mysql.CheckServer("8.4.6", validSettings("read_only", "ON"), false, anyURL)
	require.ErrorIs(t, err, storage.ErrUnavailable, "a failover may make the server writable")
}

func merged(all ...map[string]string) map[string]string {
	out := map[string]string{}
	for _, m := range all {
		maps.Copy(out, m)
	}
	return out
}
