// Package sqlite implements [storage.Store] on a single SQLite file. It is the default backend and
// needs neither cgo nor a database server. [Open] creates and migrates the file.
//
// SQLite allows one writer at a time. Every write transaction takes the write lock first (BEGIN
// IMMEDIATE), so it holds the lock when it reads the clock and checks tokens and leases. Concurrent
// calls share one transaction and one commit (group commit). Readers use WAL snapshots and do not
// block the writer. Several processes may share a file; each waits up to [Config.BusyTimeout] for
// the write lock.
//
// The queue logic is in package sqlengine. This package supplies connections, transactions and an
// SQL dialect, and manages disk space. To read the code, start with engine.go, then write.go and
// writer.go.
package sqlite
