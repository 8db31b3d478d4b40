// Package queuebox is the Go client for QueueBox, a pull queue backed by a SQL database.
//
// Producers call [Client.Enqueue]. Consumers either run a handler for each message with
// [Worker.Run], or call [Client.Claim] and settle the returned handles themselves.
//
// # Claims and leases
//
// A [Handle] represents a claim on one message and renews its lease automatically. If the process
// is paused or disconnected for longer than the lease, the claim is lost: the handle's context is
// cancelled with a cause that matches [ErrClaimLost], and the server rejects its settlements.
//
// Losing a claim does not stop the handler or undo its work, so external side effects can happen
// twice. Deduplicate them by queue and idempotency key.
//
// # RPCs
//
// By default a Worker receives messages over one Work stream; see [Delivery]. The client batches
// renewals per queue. It sends a settlement immediately if no other is in flight, and otherwise
// adds it to the next BatchSettle RPC. Use [WithSeparateSettlements] if an interceptor must see
// each one.
//
// # Client transactions
//
// If your tables are in the same database as the queue, the pgxtx and sqltx subpackages enqueue and
// settle messages inside your transaction (E12).
//
// # Rule IDs
//
// IDs such as K2 and S5 refer to rules in docs/reference/contract.md.
package queuebox
