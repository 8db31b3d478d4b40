// Package schedule enqueues a message at each of a series of times, called ticks. There is no leader:
// every replica enqueues every tick, and the tick's idempotency key ensures that only the first
// enqueue adds a message.
//
// A [Definition] (definition.go) holds a schedule's options and computes its ticks (ticks.go). It
// comes from one of two places:
//
//   - A stored schedule is a record in the database (stored.go), which the API changes (requests.go).
//     It is suspended while the auth file denies its owner the role to store it (owner.go).
//   - A file's schedule is a read-only definition that package relay supplies, starts and stops
//     (file.go).
//
// One runner (runner.go) serves both kinds. It reads the database clock, finds the schedules that are
// due (entry.go), enqueues their ticks (enqueue.go), and records the results in metrics, the log and
// faults (report.go). A [Scheduler] (scheduler.go) holds these parts.
package schedule
