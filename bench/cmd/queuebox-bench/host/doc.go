// Package host manages the benchmark's child processes, including a temporary PostgreSQL server,
// and measures their CPU time, statements and WAL.
package host
