// Package queuebox is the Go client for QueueBox, a pull queue that stores its messages in a SQL
// database or in MongoDB.
//
// A [Queue] binds a queue name to a payload type. Producers enqueue to it, and a
// consumer claims its messages. Each claim is a [Handle]:
//
//	client, err := queuebox.Dial("") // QUEUEBOX_SERVER, or 127.0.0.1:7420
//	mail := queuebox.NewQueue[string](client, "mail")
//	sent, err := mail.Enqueue(ctx, "ada@example.com")
//
//	jobs, err := mail.Claim(ctx, queuebox.ClaimOptions{Wait: queuebox.WaitForever})
//	h := jobs[0].Handle                   // renews the lease in the background
//	err = send(h.Context(), jobs[0].Data) // the context ends on a lost lease or a Cancel
//	_, err = h.Complete(ctx)              // fails with ErrClaimLost after a loss
//
// To settle a message is to complete, retry, dead-letter or release it. A [Worker] claims and
// settles for you, and adds concurrency, timeouts and graceful shutdown:
//
//	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Concurrency: 8})
//	mail.Handle(worker, func(ctx context.Context, job *queuebox.Job[string]) error {
//		return send(ctx, job.Data)
//	})
//	err = worker.Run(ctx)
//
// A [ResultQueue] returns results to the producer. [NewTask] puts several kinds of message on one
// queue, and [WithRetryPolicy] gives each its own attempts and backoff. [Worker.Status] serves health
// checks. [Handler] describes errors, timeouts and cancellation. Package queueboxtest runs handlers in
// unit tests. [Client.Enqueue] and [Client.Claim] work with bytes.
//
// # Flow control
//
// [WithGroupKey] makes tenants take turns, [Queue.StartBatch] runs a callback after other messages
// have finished, and [WithReplacePending] debounces an ordering key. A long job calls
// [Job.SaveCheckpoint], so that a later attempt can resume from [Job.LoadCheckpoint].
// [Queue.PutSchedule] enqueues a message at fixed times. [Queue.Stats] counts a queue's messages,
// and [Queue.Pause] stops their delivery. [Queue.ListMessages], [Queue.Redrive] and [Queue.Purge]
// inspect and repair them.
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
// Workers and handles claim with long polls. The client renews leases in batches on one Heartbeat
// stream, or with BatchRenew where a stream cannot pass. It sends a settlement immediately if
// no other is in flight, and otherwise adds the settlement to the next BatchSettle RPC. A
// settlement whose context has outgoing gRPC metadata is never batched.
//
// # Client transactions
//
// If your tables are in the same database as the queue, the pgxtx, sqltx and mongotx subpackages
// enqueue and settle messages inside your transaction. They need only the database:
//
//	reference, err := orders.EnqueueTx(ctx, pgxtx.Wrap(tx), order)
//
// After the commit, pass the reference to [Queue.Wait] or [Queue.Cancel].
package queuebox
