package storage

import "log/slog"

// Config says how to open, migrate or diagnose a database.
type Config struct {
	// URL locates the database. Each backend documents the form and parameters that it accepts.
	URL string
	// ListenURL is a direct PostgreSQL address for LISTEN that bypasses a connection pooler. The
	// default is URL. Other databases do not use it.
	ListenURL string
	// CurrentURL, if not nil, returns URL with its current credentials. A store calls it for each
	// connection that it opens, possibly from several goroutines. The result MUST differ from URL
	// only in the credentials, which backends.CheckReplacement verifies.
	CurrentURL func() string
	// CurrentListenURL is like CurrentURL for ListenURL.
	CurrentListenURL func() string
	// MaxConns is the maximum size of the connection pool. The default is 10, or 100 for each
	// MongoDB server.
	MaxConns int
	// AllowUnsafeDurability accepts database settings that can lose acknowledged writes.
	AllowUnsafeDurability bool
	// Migrate makes Open apply pending migrations first. SQLite always applies them, except that
	// it needs Migrate to add the schema to another program's file.
	Migrate bool
	// Adopt lets a migration record the version of an empty schema that was loaded from a dump without
	// data. Set it only at an operator's request, because an unfinished restore can look the same.
	Adopt bool
	// OnRestore, if not nil, receives the name of each object that a migration recreates or repairs,
	// such as "index message_ready".
	OnRestore func(object string)
	// Logger receives warnings and background errors. If nil, they are discarded.
	Logger *slog.Logger

	// TestClock replaces the database clock. Use it only in tests: leases are unsafe if replicas
	// use different clocks. On MySQL and SQL Server it is a call of a scalar function. On PostgreSQL
	// it names a schema that defines clock_timestamp and statement_timestamp.
	TestClock string
	// TestProcedureClock is like TestClock for the stored procedures of MySQL.
	TestProcedureClock string
}

// Log returns c.Logger, or a logger that discards its output if c.Logger is nil.
func (c Config) Log() *slog.Logger {
	if c.Logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return c.Logger
}
