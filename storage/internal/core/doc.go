// Package core holds the storage logic that does not depend on the database. It contains no SQL
// and imports no driver. A backend owns its transactions and locks, and calls core to decide what
// the rows mean and what to try next:
//
//   - [Decide] gives the outcome of a settlement (Complete, Retry, DeadLetter or Release).
//   - [Facts] explains why a claim is no longer held.
//   - [ClaimWriter] runs Settle and Renew on top of a [ClaimDriver] and limits concurrent lock
//     waits.
//   - [PlanEnqueue] applies idempotency keys to a batch.
//   - [Unchanged] decides whether a bulk operation may change a message that was listed earlier.
//   - [RunTx] retries failed transactions.
//
// Rule ids such as S13 refer to docs/reference/contract.md.
package core
