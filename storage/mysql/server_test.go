package mysql_test

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// Open's checks must recognize the values that a real server reports (D9).
//
// Rules: D9
func TestServer_RealServerSettings(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{"log_bin": "binlog"}})
	c := mysql.Config{URL: p.URL("queuebox"), Migrate: true}
	require.Contains(t, open(t, c).Capabilities().Durability, "durable")
	for _, s := range []struct{ set, back, name string }{
		{"innodb_flush_log_at_trx_commit = 2", "innodb_flush_log_at_trx_commit = 1", "innodb_flush_log_at_trx_commit is 2"},
		{"sync_binlog = 0", "sync_binlog = 1", "sync_binlog is 0"},
	} {
		p.Exec("SET GLOBAL " + s.set)
		_, err := mysql.Open(t.Context(), c)
		require.ErrorIs(t, err, storage.ErrUnsafeDurability)
		require.ErrorContains(t, err, s.name)
		unsafe := c
		unsafe.AllowUnsafeDurability = true
		require.Contains(t, open(t, unsafe).Capabilities().Durability, "UNSAFE")
		p.Exec("SET GLOBAL " + s.back)
	}
	for _, s := range []struct{ set, back, want string }{
		{"read_only = ON", "read_only = OFF", "read_only is ON"},
		{"binlog_format = 'STATEMENT'", "binlog_format = 'MIXED'", "binlog_format is STATEMENT"},
		{"max_allowed_packet = 1048576", "max_allowed_packet = 16777216", "max_allowed_packet is 1048576"},
	} {
		p.Exec("SET GLOBAL " + s.set)
		_, err := mysql.Open(t.Context(), mysql.Config{URL: c.URL})
		require.ErrorContains(t, err, s.want)
		p.Exec("SET GLOBAL " + s.back)
	}
	open(t, c)
	p.Settings["sysdate_is_now"], p.Settings["innodb_doublewrite"] = "ON", "OFF"
	p.Restart()
	_, err := mysql.Open(t.Context(), mysql.Config{URL: c.URL, AllowUnsafeDurability: true})
	require.ErrorContains(t, err, "sysdate-is-now")
	delete(p.Settings, "sysdate_is_now")
	p.Restart()
	_, err = mysql.Open(t.Context(), mysql.Config{URL: c.URL})
	require.ErrorIs(t, err, storage.ErrUnsafeDurability)
	require.ErrorContains(t, err, "innodb_doublewrite is OFF")
}

// The store works even if the server's default session settings are unsuitable, because it
// overrides them.
func TestServer_OverridesServerDefaults(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{
		"transaction_isolation": "SERIALIZABLE", "sql_mode": "ANSI_QUOTES,PIPES_AS_CONCAT,NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO", "default_time_zone": "+05:45",
		"autocommit": "0", "completion_type": "CHAIN", "auto_increment_increment": "7",
		"auto_increment_offset": "3", "character_set_server": "latin1", "collation_server": "latin1_german2_ci",
		"character_set_client_handshake": "OFF", "default_storage_engine": "Aria", "innodb_default_row_format": "compact",
		"innodb_rollback_on_timeout": "ON", "innodb_lock_wait_timeout": "50", "transaction_read_only": "1",
		"innodb_autoinc_lock_mode": "2", "log_bin": "binlog", "binlog_format": "MIXED",
		"lower_case_table_names": "1", "init_connect": "SET sql_select_limit = 1, unique_checks = 0, sql_safe_updates = 1",
	}})
	// init-connect does not apply to superusers, so the store below uses a restricted account.
	_, _, err := mysql.Migrate(t.Context(), mysql.Config{URL: p.URL("queuebox")})
	require.NoError(t, err)
	var engine string
	require.NoError(t, connectServer(t, p.URL("queuebox")).QueryRowContext(t.Context(),
		"SELECT engine FROM information_schema.tables WHERE table_schema = 'queuebox' AND table_name = 'queuebox_version'").Scan(&engine))
	require.Equal(t, "InnoDB", engine, "the version table must use InnoDB too")
	s := open(t, mysql.Config{URL: createAccount(t, p.URL("queuebox"), grants)})
	before := time.Now().Add(-time.Minute)
	now, err := s.Now(t.Context())
	require.NoError(t, err)
	require.WithinRange(t, now, before, before.Add(2*time.Minute))
	smokeTest(t, s, "defaults")
	claimConcurrently(t, s, "level")
}

// A payload or result of MaxPayload bytes round-trips even if every byte needs escaping (E8, C13).
//
// Rules: E8
func TestServer_LargestPayload_NoRace(t *testing.T) {
	need.NoRace(t, "large statements would reach MariaDB's idle transaction timeout")
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{}) // with the default max_allowed_packet
	s := open(t, mysql.Config{URL: p.URL("queuebox"), Migrate: true})
	limit := s.Capabilities().MaxPayload
	require.Greater(t, limit, int64(7<<20))
	q := queue(t, s, "large")
	payload := bytes.Repeat([]byte("'"), int(limit))
	enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.Payload = payload })
	claimed := claim(t, s, q.ID, 1, time.Hour)
	require.True(t, bytes.Equal(payload, claimed[0].Message.Payload))
	done := completions(claimed)
	done[0].Result = payload
	require.Equal(t, storage.ItemApplied, settle(t, s, done...)[0].Status)
	got, err := s.GetMessage(t.Context(), claimed[0].Message.Ref, true)
	require.NoError(t, err)
	require.True(t, bytes.Equal(payload, got.Result))
}

// A global statement timeout must not interrupt a settlement that is waiting for a lock (S13).
//
// Rules: S13
func TestServer_IgnoresGlobalStatementTimeout(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{})
	c := mysql.Config{URL: p.URL("queuebox"), Migrate: true}
	_, _, err := mysql.Migrate(t.Context(), c)
	require.NoError(t, err)
	holder, err := connectServer(t, c.URL).Conn(t.Context()) // connect before setting the timeout
	require.NoError(t, err)
	defer func() { require.NoError(t, holder.Close()) }()
	p.Exec("SET GLOBAL max_statement_time = 0.2")
	s := open(t, mysql.Config{URL: c.URL})
	q := queue(t, s, "limited")
	enqueue(t, s, q.ID, 1)
	claimed := claim(t, s, q.ID, 1, time.Hour)
	for _, text := range []string{"START TRANSACTION", "UPDATE queuebox.message SET worker_id = worker_id"} {
		_, err = holder.ExecContext(t.Context(), text)
		require.NoError(t, err)
	}
	released := make(chan error, 1)
	time.AfterFunc(700*time.Millisecond, func() {
		_, err := holder.ExecContext(context.WithoutCancel(t.Context()), "ROLLBACK")
		released <- err
	})
	require.Equal(t, storage.ItemApplied, settle(t, s, completions(claimed)...)[0].Status)
	require.NoError(t, <-released)
}

// A backup blocks commits for as long as it holds its lock, but no standby is missing.
func TestServer_SlowCommitIsNotAMissingStandby(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{"log_bin": "binlog"}})
	p.Exec("SET GLOBAL rpl_semi_sync_master_enabled = ON")
	c := mysql.Config{URL: p.URL("queuebox"), Migrate: true}
	s, db := open(t, c), connectServer(t, c.URL)
	p.Exec("CREATE TABLE queuebox.orders (id int PRIMARY KEY)")
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	for _, text := range []string{"USE queuebox", "INSERT INTO orders VALUES (1)"} {
		_, err = tx.ExecContext(t.Context(), text)
		require.NoError(t, err)
	}
	backup, err := db.Conn(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, backup.Close()) }()
	_, err = backup.ExecContext(t.Context(), "FLUSH TABLES WITH READ LOCK")
	require.NoError(t, err)
	committed := make(chan error, 1)
	go func() { committed <- tx.Commit() }()
	require.Eventually(t, func() bool {
		var one int
		return backup.QueryRowContext(t.Context(),
			"SELECT 1 FROM information_schema.processlist WHERE db = 'queuebox' AND info = 'COMMIT' AND time > 10").Scan(&one) == nil
	}, hangTimeout, pollEvery)

	ready := s.Ready(t.Context())
	_, err = backup.ExecContext(t.Context(), "UNLOCK TABLES")
	require.NoError(t, err)
	require.NoError(t, <-committed)
	require.NoError(t, ready)
}

// Messages and leases survive a database crash, and the store reconnects (D3, E10).
//
// Rules: D3, E10
func TestServer_CrashRecovery(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{})
	s := open(t, mysql.Config{URL: p.URL("queuebox"), Migrate: true})
	q := queue(t, s, "killed")
	items := enqueue(t, s, q.ID, 3)
	claimed := claim(t, s, q.ID, 1, time.Hour)
	p.Kill()
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.ErrorIs(t, err, storage.ErrUnavailable, "the outcome is known because nothing was sent")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrUnavailable)
	p.Start()
	require.Eventually(t, func() bool { return s.Ready(t.Context()) == nil }, hangTimeout, pollEvery)
	require.Equal(t, storage.ItemApplied, settle(t, s, completions(claimed)...)[0].Status)
	again := claim(t, s, q.ID, 10, time.Hour)
	require.Len(t, again, 2)
	require.Equal(t, items[1].Ref, again[0].Message.Ref)
	smokeTest(t, s, "after")
}

// A payload that exceeds the packet size only when escaped is still accepted. A larger one fails
// with an error that names max_allowed_packet.
func TestServer_MaxAllowedPacket_NoRace(t *testing.T) {
	need.NoRace(t, "large statements would reach MariaDB's idle transaction timeout")
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{"max_allowed_packet": "16M", "innodb_log_file_size": "96M"}})
	s := open(t, mysql.Config{URL: p.URL("queuebox"), Migrate: true})
	q := queue(t, s, "large")
	for name, change := range map[string]func(m *storage.NewMessage){
		"plain": func(*storage.NewMessage) {},
		"keyed": func(m *storage.NewMessage) { m.IdempotencyKey, m.OrderingKey = "key", "key" },
	} {
		whole := bytes.Repeat([]byte{'\'', 0, '\\', '"', 0xff, '\n', 0x1a, 'x'}, 9<<20/8)
		m := storage.NewMessage{QueueID: q.ID, Payload: whole, WireBytes: int64(len(whole))}
		change(&m)
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
		require.NoError(t, err, name)
		claimed := claim(t, s, q.ID, 1, time.Hour)
		require.Len(t, claimed, 1)
		require.True(t, bytes.Equal(whole, claimed[0].Message.Payload), name)
		st := completions(claimed)
		st[0].Result = whole[:7<<20] // sent in hexadecimal
		require.Equal(t, storage.ItemApplied, settle(t, s, st...)[0].Status)
		kept, err := s.GetMessage(t.Context(), claimed[0].Message.Ref, true)
		require.NoError(t, err)
		require.True(t, bytes.Equal(st[0].Result, kept.Result), name)

		m.Payload = make([]byte, 17<<20)
		if m.IdempotencyKey != "" {
			m.IdempotencyKey = "another"
		}
		_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
		require.ErrorContains(t, err, "max_allowed_packet", name)
		require.NotErrorIs(t, err, storage.ErrUnavailable, "the error must not be retryable")
		require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
		require.Empty(t, claim(t, s, q.ID, 1, time.Hour))
	}
	// These results fit in a packet individually, but not together.
	enqueue(t, s, q.ID, 6)
	all := completions(claim(t, s, q.ID, 6, time.Hour))
	for i := range all {
		all[i].Result = bytes.Repeat([]byte{byte(i)}, 3<<20)
	}
	for i, item := range settle(t, s, all...) {
		require.Equal(t, storage.ItemApplied, item.Status)
		kept, err := s.GetMessage(t.Context(), all[i].Ref, true)
		require.NoError(t, err)
		require.True(t, bytes.Equal(all[i].Result, kept.Result))
	}
}
