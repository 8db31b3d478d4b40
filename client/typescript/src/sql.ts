// Client transactions. They use only the database, which must be the one that the server uses.

import { randomBytes } from "node:crypto";
import type { Client } from "./client.js";
import { dialects } from "./dialects.js";
import { adapt, type Transaction, type TransactionAdapter } from "./drivers.js";
import { claimLost, QueueBoxError, tooLarge } from "./errors.js";
import type { Handle } from "./handle.js";
import type { ActiveJob, Completion, Job } from "./job.js";
import type { EnqueueOptions, Outgoing } from "./message.js";
import type { Queue } from "./queue.js";
import * as v from "./validate.js";

export type {
  Dialect,
  MssqlTransaction,
  MysqlConnection,
  PgClient,
  SqlValue,
  Transaction,
  TransactionAdapter,
} from "./drivers.js";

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
 * Enqueues a message in the transaction that you have begun on `db`. It does not contact the
 * server, and the queue need not exist yet. Roll back after an error.
 */
export async function enqueueInTransaction<Input>(
  db: Transaction,
  queue: Queue<unknown, unknown, Input>,
  data: NoInfer<Input>,
  options: EnqueueOptions = {},
): Promise<Reference> {
  const tx = open(db);
  v.check("queue", queue, v.queue);
  const { client } = queue;
  const message = queue.prepare(data, options);
  await message.validate();
  if (client.offline) {
    await client.send([message], false);
    return { idempotencyKey: keyOf(message) };
  }
  await checkOpen(tx);
  return client.tracer.send(queue.name, 1, () => insert(tx, client, message));
}

/**
 * Completes a job and enqueues its follow-ups in the transaction that you have begun on `db`. Await
 * it before your own statements, and never call it inside a savepoint that you might roll back.
 *
 * After this call, only a commit can complete the message. If the handler returns without one, the
 * message is retried. The handler's return value is ignored. After a rollback, the lease is still
 * renewed, and you can call this function again in a new transaction.
 *
 * An error aborts the transaction, so that your rows cannot commit without the completion. With pg
 * and mysql2, you must still roll back. The reason `CLAIM_LOST` means that another worker may have
 * the message.
 */
export async function completeInTransaction(
  db: Transaction,
  job: Job,
  options: CompleteOptions = {},
): Promise<void> {
  const state = (job as Partial<ActiveJob<unknown>> | undefined)?.state;
  state?.beginTransaction();
  const tx = open(db);
  try {
    if (!state) throw v.invalid("job", "must be the object from a Worker or from queue.claim()");
    v.checkOptions(options, { result: v.anything });
    const completion = await state.encode(options.result);
    const { handle } = state;
    if (!handle) return void (state.simulated = completion);
    await handle.client.tracer.settle("complete", handle.info, () =>
      complete(tx, handle, completion),
    );
  } catch (error) {
    // A rollback fails if the transaction or its connection has already ended.
    await tx.rollback().catch(() => {});
    throw error;
  }
}

async function complete(
  tx: TransactionAdapter,
  handle: Handle,
  { result, followUps }: Completion,
): Promise<void> {
  const { client, info } = handle;
  const dialect = dialects[tx.dialect];
  await checkOpen(tx);
  client.thread.poll();
  handle.checkHeld();
  const statement = dialect.complete(
    client.sqlSchema,
    [info.queue, info.id, handle.token],
    result?.length ? toBuffer(result) : null,
  );
  const rows = await tx.run(...statement).catch((error: unknown) => {
    if (raised(tx, error, "claimLost")) return [];
    throw translate(tx, error);
  });
  if (rows.length === 0) {
    handle.post({ type: "abandon" });
    await handle.ended;
    throw new QueueBoxError(claimLost("it expired, was revoked or is already settled; roll back"));
  }
  for (const followUp of followUps) await insert(tx, client, followUp);
}

async function insert(
  tx: TransactionAdapter,
  client: Client,
  message: Outgoing,
): Promise<Reference> {
  const { queue, payload, contentType, options } = message;
  const idempotencyKey = keyOf(message);
  const statement = dialects[tx.dialect].enqueue(client.sqlSchema, queue, toBuffer(payload), {
    content_type: contentType,
    attributes: options.attributes,
    metadata: client.tracer.inject(options.metadata ?? {}),
    idempotency_key: idempotencyKey,
    ordering_key: options.orderingKey,
    priority: options.priority,
    delay_ms: options.delayMs ? Math.ceil(options.delayMs) : undefined,
    available_time: options.availableTime,
    max_attempts: options.maxAttempts,
    expire_time: options.expireTime,
  });
  await tx.run(...statement).catch((error: unknown) => {
    throw translate(tx, error);
  });
  return { idempotencyKey };
}

/** A generated key starts with the time, so that inserts into the index of keys stay local. */
function keyOf({ options }: Outgoing): string {
  if (options.idempotencyKey) return options.idempotencyKey;
  const microseconds = (Date.now() * 1000).toString(16).padStart(14, "0");
  return `tx-${microseconds}${randomBytes(10).toString("hex")}`;
}

/** Some drivers bind only a Buffer as binary data. */
function toBuffer(data: Uint8Array): Buffer {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength);
}

function open(db: Transaction): TransactionAdapter {
  const tx = adapt(db);
  if (Object.hasOwn(dialects, tx.dialect)) return tx;
  throw v.invalid("dialect", `must be one of ${Object.keys(dialects).join(", ")}`);
}

async function checkOpen(tx: TransactionAdapter): Promise<void> {
  if ((await tx.isOpen?.()) === false) {
    throw v.invalid("db", "is not in a transaction; run BEGIN first");
  }
}

function raised(tx: TransactionAdapter, error: unknown, kind: "claimLost" | "invalid"): boolean {
  const { errors } = dialects[tx.dialect];
  return (error as Record<string, unknown> | undefined)?.[errors.property] === errors[kind];
}

/** The name of a problem starts with its argument, as in ordering_key_too_long. */
const problemPattern = /queuebox: ((\w+?)_(?:too|out|is|not|and|malformed).*)/;

/** Converts an argument error. It drops the driver's error, whose details can quote values. */
function translate(tx: TransactionAdapter, error: unknown): unknown {
  if (!raised(tx, error, "invalid")) return error;
  const [, problem, argument] = problemPattern.exec((error as Error).message) ?? [];
  if (!problem || !argument) return error;
  if (/^(payload|result)_too_large/.test(problem)) {
    return new QueueBoxError(tooLarge(argument, problem));
  }
  return v.invalid(argument === "delay" ? "delay_ms" : argument, `is invalid (${problem})`);
}
