// Package drive implements the load generators. Each measurement window runs in a separate
// "queuebox-bench drive SPEC" process, which isolates contenders and makes client CPU time easy to
// attribute. The process writes [Event] values to standard output as JSON lines. The programs in
// peers/node use the same protocol.
package drive
