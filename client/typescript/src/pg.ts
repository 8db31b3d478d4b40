// Client transactions (E12) for node-postgres. The server must use the same database.

import type { Client } from "./client.js";
import { claimLost, errorText, QueueBoxError, statusOf } from "./errors.js";
import type { Handle } from "./handle.js";
import type { ActiveJob, Job } from "./job.js";
import { toInt64, type EnqueueOptions, type Outgoing } from "./message.js";
import type { Queue } from "./queue.js";
import { completeFailed, enqueueFailed, statementsFor } from "./statements.js";
import * as v from "./validate.js";

/** One connection: a `pg.Client` or the result of `pool.connect()`. */
export interface PgClient {
  query(sql: string, values?: unknown[]): Promise<{ command: string; rows: unknown[] }>;
  getTransactionStatus?(): string | null;
  /** Excludes `pg.Pool`, which can run each statement on a different connection. */
  totalCount?: never;
}

export interface NotifyOptions {
  /**
   * Wakes the servers at the commit. The default is true. NOTIFY takes a database-wide lock, so
   * turn it off at thousands of commits per second. The servers then find the change by polling.
   */
  notify?: boolean;
}

const isolationLevels = ["read committed", "repeatable read", "serializable"] as const;

export interface CompleteOptions extends NotifyOptions {
  /** The result to store with the message. */
  result?: unknown;
  /** Defaults to the session's isolation level. */
  isolation?: (typeof isolationLevels)[number];
}

/**
 * Enqueues a message in the transaction that you have begun on `db`. The queue must exist. Roll back
 * after an error. The message gets its id after the commit, so wait for it by idempotency key.
 */
export async function enqueueInTransaction<Input>(
  db: PgClient,
  queue: Queue<unknown, unknown, Input>,
  data: NoInfer<Input>,
  options: Omit<EnqueueOptions, "metadata"> & NotifyOptions = {},
): Promise<void> {
  checkConnection(db);
  v.check("queue", queue, v.queue);
  v.check("options", options, v.object);
  const { notify = true, ...messageOptions } = options;
  v.check("notify", notify, v.boolean);
  await insert(db, queue.client, queue.prepare(data, messageOptions), notify);
}

/**
 * Begins a transaction on `db`, completes the job, runs `work`, enqueues the job's follow-ups and
 * commits. It returns the value of `work`, which must not commit or roll back. After the commit,
 * the worker ignores the handler's outcome.
 *
 * If `work` or a statement fails, the function rolls back, resumes renewals and rethrows the error.
 * If the claim is lost, it commits nothing and rejects with the reason `CLAIM_LOST`. If the commit
 * cannot be confirmed, the error has `outcomeUnknown` set. The message is then redelivered only if
 * the commit failed.
 */
export async function completeInTransaction<T>(
  db: PgClient,
  job: Job,
  work: () => T | Promise<T>,
  options: CompleteOptions = {},
): Promise<T> {
  checkConnection(db);
  v.check("work", work, v.callable);
  v.checkOptions(options, {
    result: v.anything,
    notify: v.boolean,
    isolation: v.rule(isolationLevels.join(" or "), (value) =>
      isolationLevels.some((level) => level === value),
    ),
  });
  const state = (job as Partial<ActiveJob<unknown>> | undefined)?.state;
  if (!state?.handle) throw v.invalid("job", "must come from a Worker or from queue.claim()");
  if ((db.getTransactionStatus?.() ?? "I") !== "I") {
    throw v.invalid("db", "is already in a transaction; move its statements into the callback");
  }
  const { handle } = state;
  const { client, info } = handle;
  const { isolation, notify = true } = options;
  const { result } = await state.completion(options.result);
  const sql = await statementsFor(client, info.queue);

  await db.query(isolation ? `BEGIN ISOLATION LEVEL ${isolation}` : "BEGIN");
  const earlierFollowUps = state.followUps.length;
  let detached = false;
  let value: T;
  try {
    // Do not await between these steps. Another handler could block while neither renewals nor the
    // row lock protect the claim.
    handle.detach();
    detached = true;
    const { rows } = await db
      .query(sql.complete, [info.id, handle.token, result])
      .catch(completeFailed);
    if (rows.length === 0) {
      handle.post({ type: "abandon" });
      await handle.ended;
      throw new QueueBoxError(claimLost("the lease expired or was revoked; nothing was committed"));
    }
    value = await work();
    for (const followUp of state.followUps) await insert(db, client, followUp, notify);
    if (notify && sql.notify) await db.query(sql.notify);
    // A handler that has timed out must not commit.
    client.thread.poll();
    handle.checkHeld();
  } catch (error) {
    await db.query("ROLLBACK").catch(() => {}); // A broken connection also rolls back.
    if (detached) handle.reattach(false);
    throw error;
  } finally {
    // The follow-ups that `work` added belong to this transaction, even if it rolls back.
    state.followUps.length = earlierFollowUps;
  }
  await commit(db, handle);
  return value;
}

async function commit(db: PgClient, handle: Handle): Promise<void> {
  let command: string;
  try {
    ({ command } = await db.query("COMMIT"));
  } catch (cause) {
    handle.reattach(false);
    // Constraint violations, serialization failures and deadlocks prove a rollback.
    if (/^(23...|40001|40P01)$/.test((cause as { code?: string }).code ?? "")) {
      await db.query(""); // node-postgres reports an error before it updates the transaction status.
      throw cause;
    }
    return resolveCommit(handle, cause);
  }
  handle.reattach(command === "COMMIT");
  if (command !== "COMMIT") {
    throw new QueueBoxError({
      code: "ABORTED",
      message: "the transaction was rolled back, because one of its statements failed",
    });
  }
}

/** Resolves an unconfirmed commit with a retry, which the server refuses if it committed (S6). */
async function resolveCommit(handle: Handle, cause: unknown): Promise<void> {
  const message = `COMMIT failed: ${errorText(cause)}`;
  try {
    await handle.settle({ type: "retry", error: message });
  } catch (error) {
    if (statusOf(error).metadata?.outcome === "COMPLETED") return;
    handle.post({ type: "abandon" });
    await handle.ended;
    throw new QueueBoxError({ code: "UNAVAILABLE", message, outcomeUnknown: true }, { cause });
  }
  throw cause;
}

async function insert(
  db: PgClient,
  client: Client,
  message: Outgoing,
  notify: boolean,
): Promise<void> {
  const { options } = message;
  if (options.metadata)
    throw v.invalid("metadata", "is not supported in a transaction; use attributes");
  await message.validate();
  const sql = await statementsFor(client, message.queue);
  const values = [
    message.payload,
    message.contentType,
    options.attributes && JSON.stringify(options.attributes),
    options.idempotencyKey,
    options.orderingKey,
    options.priority,
    toInt64(options.delayMs || undefined),
    options.availableTime,
    options.maxAttempts,
    options.expireTime,
  ];
  await db.query(sql.enqueue, values).catch(enqueueFailed);
  if (notify && sql.notify) await db.query(sql.notify);
}

function checkConnection(db: PgClient): void {
  v.check("db", db, v.having("a node-postgres client", "query"));
  if ("totalCount" in db) {
    throw v.invalid("db", "is a Pool, which cannot hold a transaction; use await pool.connect()");
  }
}
