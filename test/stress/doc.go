// Package stress implements `make torture`. Producers, workers and operators run against servers
// that are killed repeatedly, while a sampler checks invariants in the database every 10 ms. A
// [History] records all requests and responses and is checked against docs/reference/contract.md at
// the end. `make test-all` runs the same load for a few seconds.
package stress
