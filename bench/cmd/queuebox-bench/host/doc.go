// Package host manages the benchmark's child processes, including a temporary PostgreSQL server. It
// measures their CPU time and memory, and reads PostgreSQL's statement and WAL counters.
package host
