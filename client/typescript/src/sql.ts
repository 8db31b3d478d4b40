// Client transactions. They use only the database, which must be the one that the server uses.

import type { Context } from "./config.js";
import { dialects, type Database, type Options, type Row } from "./dialects.js";
import { claimLost, QueueBoxError } from "./errors.js";
import type { Handle } from "./handle.js";
import type { ActiveJob, Job } from "./job.js";
import {
  generateKey,
  type Completion,
  type EnqueueOptions,
  type MessageInfo,
  type Outgoing,
} from "./message.js";
import { invalidFollowUp } from "./outcomes.js";
import type { Task } from "./queue.js";
import { abort, noTransaction, raised, run, runInTransaction } from "./statements.js";
import * as v from "./validate.js";

export * from "./adapters.js";
export type { Database, Dialect, SqlValue } from "./dialects.js";

/** Identifies a message after the commit. Pass it to `queue.result` or `queue.cancel`. */
export interface Reference {
  /** The caller's key, or else a generated one. */
  readonly idempotencyKey: string;
}

export interface CompleteOptions {
  /** The result to store with the message. */
  result?: unknown;
}

/**
 * Enqueues a message in the transaction `tx`, and rejects if that is not open. Await it before the
 * transaction ends. It needs no server, and the queue need not exist yet. If the queue's codec or
 * schema refuses the message, nothing is written and the transaction can continue. Roll back after
 * any other error.
 */
export function enqueueInTransaction<Input>(
  tx: Database,
  queue: Task<unknown, unknown, Input>,
  data: NoInfer<Input>,
  options: EnqueueOptions = {},
): Promise<Reference> {
  return enqueue(tx, queue, data, options, true);
}

/**
 * Is like `enqueueInTransaction`, but also accepts a pool, or a connection outside a transaction.
 * The message has then committed when the call resolves. Outside a transaction, a queue with an
 * asynchronous schema needs a pool.
 */
export function enqueueInDatabase<Input>(
  db: Database,
  queue: Task<unknown, unknown, Input>,
  data: NoInfer<Input>,
  options: EnqueueOptions = {},
): Promise<Reference> {
  return enqueue(db, queue, data, options, db?.kind === "transaction");
}

async function enqueue<Input>(
  db: Database,
  queue: Task<unknown, unknown, Input>,
  data: Input,
  options: EnqueueOptions,
  needsTransaction: boolean,
): Promise<Reference> {
  checkAdapter(db);
  v.check("queue", queue, v.queue);

  const { client } = queue;
  const message = queue.prepare(data, options);
  const verdict = message.validateNow();
  if (needsTransaction && db.kind === "pool") throw noTransaction();

  if (client.recorder) {
    await verdict;
    client.recorder(message);
    return { idempotencyKey: keyOf(message) };
  }

  // While a schema is at work, a connection can pass to another transaction.
  const guarded = needsTransaction || (verdict !== undefined && db.kind !== "pool");
  return client.tracer.send(queue.queueName, 1, async () => {
    const row = toRow(client, message);
    const statement = dialects[db.dialect].enqueue({ schema: client.sqlSchema, guarded }, row);
    if (guarded) {
      await runInTransaction(db, statement, verdict);
    } else {
      if (verdict) await verdict;
      await run(db, statement);
    }

    message.declare();
    return { idempotencyKey: row.options.idempotency_key };
  });
}

/**
 * Completes a job and enqueues its follow-ups in the transaction `tx`. Await
 * it before your own statements, and never call it inside a savepoint that you might roll back.
 *
 * After this call, only a commit can complete the message. If the handler returns without one, the
 * attempt fails. The handler's return value is ignored. After a rollback, the lease is still
 * renewed, and you can call this function again in a new transaction.
 *
 * An error aborts the whole transaction, even from a savepoint, so that your rows cannot commit
 * without the completion. You must still roll back, except with mssql or TypeORM on SQL Server.
 * The reason `CLAIM_LOST` means that another worker may have the message.
 */
export async function completeInTransaction(
  tx: Database,
  job: Job,
  options: CompleteOptions = {},
): Promise<void> {
  const state = (job as Partial<ActiveJob<unknown>> | undefined)?.state;
  const handle = state?.handle;
  state?.beginTransaction();
  checkAdapter(tx);
  if (tx.kind === "pool") throw noTransaction();

  try {
    if (!state) throw v.invalid("job", "must be the object from a Worker or from queue.claim()");
    v.checkOptions(options, { result: v.anything });
    const { completion, verdict } = state.encodeNow(options.result);
    if (!handle) {
      await verdict;
      state.simulated = completion;
      return;
    }

    handle.thread.poll();
    handle.checkHeld();
    await handle.client.tracer.settle("complete", handle.info, () =>
      complete(tx, handle, completion, verdict),
    );
  } catch (error) {
    const { field, code, reason } = Object(error) as Record<string, unknown>;
    // The transaction has ended, or another statement has aborted it (25P02).
    if (field === "db" || code === "25P02") throw error;

    tx.refuseCommit?.();
    const lostInDatabase = reason === "CLAIM_LOST" && handle?.held;
    const restarted = lostInDatabase && tx.dialect !== "postgres" && !tx.rollback;
    if (!restarted) await abort(tx, handle?.client.sqlSchema);

    if (lostInDatabase) {
      handle.post({ type: "abandon" });
      await handle.ended;
    }
    throw error;
  }
}

async function complete(
  tx: Database,
  { client, info, token }: Handle,
  { result, followUps }: Completion,
  verdict: Promise<unknown> | undefined,
): Promise<void> {
  const statement = dialects[tx.dialect].complete(
    { schema: client.sqlSchema, restart: !tx.rollback },
    [info.queue, info.id, token],
    result?.length ? toBuffer(result) : null,
    followUps.map((followUp) => toRow(client, followUp, info)),
  );

  try {
    await runInTransaction(tx, statement, verdict);
  } catch (error) {
    if (raised(tx, error, "claimLost")) {
      throw new QueueBoxError(
        claimLost("it expired, was revoked or is already settled; roll back"),
      );
    }
    const { field, code } = Object(error) as Record<string, unknown>;
    const inFollowUp = code === "INVALID_ARGUMENT" && field !== "result" && field !== "db";
    throw inFollowUp ? invalidFollowUp(error) : error;
  }

  for (const followUp of followUps) followUp.declare();
}

/** Returns the arguments that a follow-up inherits. The server cannot find its parent. */
function inherited({ queue, options }: Outgoing, parent: MessageInfo): Partial<Options> {
  const added: Partial<Options> = {};
  if (parent.groupKey && !options.groupKey && !options.leaveGroup) {
    added.group_key = parent.groupKey;
    added.group_inherited = true;
  }

  // As a member, a callback of the parent's batch would wait for itself.
  const awaits = options.afterBatch === parent.batchKey && queue === parent.batchQueue;
  const leaves = options.leaveBatch || options.replacePending;
  if (parent.batchKey && !options.batchKey && !leaves && !awaits) {
    added.batch_key = parent.batchKey;
    added.batch_queue = parent.batchQueue;
    added.batch_inherited = true;
  }
  return added;
}

function toRow(client: Context, message: Outgoing, parent?: MessageInfo): Row {
  const { queue, payload, contentType, options } = message;
  const named: Options = {
    content_type: contentType,
    attributes: options.attributes,
    metadata: client.tracer.inject(options.metadata ?? {}),
    idempotency_key: keyOf(message),
    ordering_key: options.orderingKey,
    priority: options.priority,
    delay_ms: options.delayMs ? Math.ceil(options.delayMs) : undefined,
    available_time: options.availableTime,
    max_attempts: options.maxAttempts,
    expire_time: options.expireTime,
    group_key: options.groupKey,
    batch_key: options.batchKey,
    batch_queue: options.batchQueue,
    after_batch: options.afterBatch,
    require_success: options.requireSuccess,
    replace_pending: options.replacePending,
    max_delay_ms: options.maxDelayMs ? Math.ceil(options.maxDelayMs) : undefined,
    ...(parent && inherited(message, parent)),
  };
  return { queue, payload: toBuffer(payload), options: named };
}

function keyOf({ options }: Outgoing): string {
  return options.idempotencyKey || generateKey("tx");
}

/** Some drivers bind only a Buffer as binary data. */
function toBuffer(data: Uint8Array): Buffer {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength);
}

function checkAdapter(tx: Database): void {
  if (typeof tx?.run !== "function") {
    throw v.invalid(
      "db",
      "must come from an adapter, such as fromPg(client) or fromKnex(trx, ...)",
    );
  }
  if (!Object.hasOwn(dialects, tx.dialect)) {
    throw v.invalid("dialect", `must be one of ${Object.keys(dialects).join(", ")}`);
  }
}
