// Package stress implements `make torture`. Producers, workers and operators use real servers while
// a schedule injects faults such as crashes, failovers, restores and clock steps. A [History]
// records every request and response, and [History.Check] compares it with the rules in
// docs/reference/contract.md. See docs/internals/testing.md for usage.
package stress
