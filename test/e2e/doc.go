// Package e2e builds queuebox-server, runs it as a process and tests it over gRPC. The rule ids
// in comments refer to docs/reference/contract.md.
//
// The exported API is a harness that benchmarks and other test packages also use. [Each] provides
// databases, [Start] a server process and [Dial] a client.
package e2e
