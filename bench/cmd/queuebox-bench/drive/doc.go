// Package drive implements the benchmark's load generators. Each measurement runs in a separate
// "queuebox-bench drive SPEC" process, so that the compared clients do not affect each other and
// their CPU time can be measured separately. The process writes [Event] values to standard output as
// JSON lines, as do the Node.js load generators in ../peers/node.
package drive
