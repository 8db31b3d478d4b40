// Client transactions. They use only the database, which must be the one that the server uses.
//
// Each call queues all its statements before its first `await`. A later statement could run after
// the caller's COMMIT or ROLLBACK, such as when another member of a Promise.all fails.

import { randomBytes } from "node:crypto";
import { allInOrder } from "./async.js";
import type { Context } from "./config.js";
import {
  dialects,
  type Database,
  type ErrorKind,
  type Options,
  type Row,
  type Rows,
  type Statement,
} from "./dialects.js";
import { claimLost, errorText, QueueBoxError, tooLarge } from "./errors.js";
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
 * Enqueues a message in the transaction `tx`, and rejects if that is not open. It needs no server,
 * and the queue need not exist yet. If the message is refused, a commit stores all of your rows or
 * none. An asynchronous schema that refuses it aborts the transaction. Roll back after any other
 * error.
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
  // On a connection, the statement cannot wait for the schema, because it could then join a later
  // transaction. So it needs a transaction, which a refusal can undo.
  const awaitsVerdict = verdict && !needsTransaction && db.kind === "pool";
  const needsUndo = verdict && !needsTransaction && !awaitsVerdict;
  const outside = needsUndo ? noPool : noTransaction;
  const guarded = Boolean(needsTransaction || needsUndo) && needsGuard(db, outside);
  if (awaitsVerdict) await verdict;
  if (client.recorder) {
    const { undo } = client.recorder(message);
    db.onRollback?.(undo);
    verdict?.catch(undo);
    await verdict;
    return { idempotencyKey: keyOf(message) };
  }
  return client.tracer.send(queue.queueName, 1, async () => {
    const row = toRow(client, message);
    const statements = dialects[db.dialect].enqueue({ schema: client.sqlSchema, guarded }, row);
    const marker = verdict && !awaitsVerdict ? markTransaction(db) : undefined;
    const running = runAll(db, [...(marker?.statements ?? []), ...statements]);
    message.declare();
    const results = await running.catch((error: Error) => {
      throw raised(db, error, "noTransaction") ? outside() : translate(db, error);
    });
    checkGuard(db, results, outside);
    await verdict?.catch((error: unknown) => refuseLate(db, marker, results, error));
    return { idempotencyKey: row.options.idempotency_key };
  });
}

/**
 * Completes a job and enqueues its follow-ups in the transaction `tx`. Await
 * it before your own statements, and never call it inside a savepoint that you might roll back.
 *
 * After this call, only a commit can complete the message. If the handler returns without one, the
 * message is retried. The handler's return value is ignored. After a rollback, the lease is still
 * renewed, and you can call this function again in a new transaction.
 *
 * An error aborts the whole transaction, even from a savepoint, so that your rows cannot commit
 * without the completion. Except with mssql, you must still roll back. The reason `CLAIM_LOST`
 * means that another worker may have the message.
 */
export function completeInTransaction(
  tx: Database,
  job: Job,
  options: CompleteOptions = {},
): Promise<void> {
  const completion = completeOrAbort(tx, job, options);
  tx?.delayEnd?.(completion);
  return completion.then(); // delayEnd must not hide a rejection that the caller ignores
}

async function completeOrAbort(tx: Database, job: Job, options: CompleteOptions): Promise<void> {
  const state = (job as Partial<ActiveJob<unknown>> | undefined)?.state;
  state?.beginTransaction();
  checkAdapter(tx);
  const guarded = needsGuard(tx);
  let running = false;
  let awaitSchemas: () => Promise<void>;
  try {
    if (!state) throw v.invalid("job", "must be the object from a Worker or from queue.claim()");
    v.checkOptions(options, { result: v.anything });
    const { completion, pending, validated } = state.encodeNow(options.result);
    const { handle } = state;
    if (!handle) {
      await validated();
      state.simulated = completion;
      return;
    }
    handle.thread.poll();
    handle.checkHeld();
    running = true;
    const marker = pending ? markTransaction(tx) : undefined;
    let results: Rows[] = [];
    await handle.client.tracer.settle("complete", handle.info, async () => {
      results = await complete(tx, guarded, handle, completion, marker);
    });
    awaitSchemas = () =>
      validated().catch((error: unknown) => refuseLate(tx, marker, results, error));
  } catch (error) {
    const { field, code } = Object(error) as { field?: string; code?: string };
    // The transaction has ended, or another statement has aborted it (25P02).
    if (field === "db" || code === "25P02") throw error;
    if (!running) await abortNow(tx, state?.handle?.client);
    else if (!hasRestarted(tx, error)) await abort(tx, error);
    const inFollowUp = running && code === "INVALID_ARGUMENT" && field !== "result";
    throw inFollowUp ? invalidFollowUp(error) : error;
  }
  await awaitSchemas();
}

async function complete(
  tx: Database,
  guarded: boolean,
  handle: Handle,
  { result, followUps }: Completion,
  marker: Marker | undefined,
): Promise<Rows[]> {
  const { client, info } = handle;
  const statements = dialects[tx.dialect].complete(
    { schema: client.sqlSchema, guarded, restart: restarts(tx) },
    [info.queue, info.id, handle.token],
    result?.length ? toBuffer(result) : null,
    followUps.map((followUp) => toRow(client, followUp, info)),
  );
  const running = runAll(tx, [...(marker?.statements ?? []), ...statements]);
  for (const followUp of followUps) followUp.declare();
  try {
    const results = await running;
    checkGuard(tx, results);
    return results;
  } catch (error) {
    if (!raised(tx, error, "claimLost")) throw translate(tx, error as Error);
  }
  handle.post({ type: "abandon" });
  await handle.ended;
  throw new QueueBoxError(claimLost("it expired, was revoked or is already settled; roll back"));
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

function noTransaction(): QueueBoxError {
  const problem = "is not in a transaction; pass an open one, or use enqueueInDatabase";
  return v.invalid("db", problem);
}

function noPool(): QueueBoxError {
  const problem = "is not in a transaction, and the schema is asynchronous; pass a pool";
  return v.invalid("db", problem);
}

/** Throws if there is certainly no transaction, and returns true if the database must check. */
function needsGuard(tx: Database, outside = noTransaction): boolean {
  const open = isOpen(tx);
  if (open === false) throw outside();
  return !open;
}

function isOpen(tx: Database): boolean | undefined {
  return tx.kind === "pool" ? false : tx.isOpen?.();
}

/** The other databases raise an error instead. */
function checkGuard(tx: Database, results: Rows[], outside = noTransaction): void {
  if (tx.dialect === "postgres" && results.at(-1)!.length === 0) throw outside();
}

function restarts(tx: Database): boolean {
  return tx.dialect !== "postgres" && tx.restartable !== false;
}

/** Reports whether a completion's own statement has done all that `abort` would do. */
function hasRestarted(tx: Database, error: unknown): boolean {
  return restarts(tx) && !tx.rollback && error instanceof QueueBoxError;
}

/** Recognizes a transaction, so that a late verdict does not abort the connection's next one. */
interface Marker {
  /** They precede the call's own statements. */
  statements: Statement[];
  /** Takes the results of the call's statements. On PostgreSQL, it also fails that transaction. */
  isCurrent(results: Rows[]): Promise<boolean>;
}

/** Returns nothing if the library might never answer the later check. */
function markTransaction(tx: Database): Marker | undefined {
  if (tx.refuseCommit) return undefined;
  const errorOf = (...statement: Statement) =>
    runAll(tx, [statement]).then(
      () => undefined,
      (error: { code?: unknown }) => error,
    );
  switch (tx.dialect) {
    case "postgres":
      return {
        statements: [["SELECT pg_catalog.txid_current()::text AS id", []]],
        async isCurrent(results) {
          const { id } = results[0]![0] as { id: string };
          const error = await errorOf(
            `SELECT ('a schema refused a message in ' || id)::integer
              FROM pg_catalog.txid_current_if_assigned() AS id WHERE id::text = $1::text`,
            [id],
          );
          return error?.code === "22P02" || error?.code === "25P02";
        },
      };
    case "mysql": {
      const savepoint = `SAVEPOINT queuebox_${randomBytes(8).toString("hex")}`;
      return {
        statements: [[savepoint, []]],
        isCurrent: async () => !(await errorOf(`RELEASE ${savepoint}`, [])),
      };
    }
    case "sqlserver":
      // Its libraries refuse the statements of a transaction that has ended.
      return { statements: [], isCurrent: () => Promise.resolve(isOpen(tx) !== false) };
  }
}

/** Throws the error of an asynchronous schema, for which the call's statements did not wait. */
async function refuseLate(
  tx: Database,
  marker: Marker | undefined,
  results: Rows[],
  error: unknown,
): Promise<never> {
  tx.refuseCommit?.();
  if (await marker?.isCurrent(results)) {
    await abort(tx, error);
    throw error;
  }
  const status = error instanceof QueueBoxError ? error : undefined;
  const message =
    `${status?.message ?? errorText(error)}; ` +
    "the message is stored if the transaction committed without awaiting this call";
  throw new QueueBoxError(
    { ...status, code: "INVALID_ARGUMENT", message, outcomeUnknown: true },
    { cause: error },
  );
}

/** Is like `abort`, but gets ahead of a COMMIT that does not wait for the failed completion. */
async function abortNow(tx: Database, client: Context | undefined): Promise<void> {
  if (client && tx.dialect === "mysql" && restarts(tx)) {
    // The completion of no message fails, and checks for a transaction in the same statement.
    const target = { schema: client.sqlSchema, guarded: true, restart: true };
    const statements = dialects.mysql.complete(target, ["", "", ""], null, []);
    const error = await runAll(tx, statements).catch((error: unknown) => error);
    if (raised(tx, error, "invalid") || raised(tx, error, "noTransaction")) return;
  }
  await abort(tx, undefined);
}

/**
 * Keeps a transaction from committing after a failed call. `failure` is the error of its
 * statements, if they failed. If the caller has not waited, the transaction may have ended, and
 * an abort could then reach the connection's next user.
 */
async function abort(tx: Database, failure: unknown): Promise<void> {
  if (tx.refuseCommit) return tx.refuseCommit();
  // Outside a transaction, these aborts have no effect, so they need not wait for a check.
  const immediate = tx.dialect === "sqlserver" || (tx.dialect === "postgres" && !failure);
  if (!(isOpen(tx) ?? (immediate || (await needsAbort(tx, failure))))) return;
  const statements = dialects[tx.dialect].abort.map((sql): Statement => [sql, []]);
  // PostgreSQL's last statement fails on purpose. Others fail if the connection has ended.
  await (tx.rollback ? tx.rollback() : runAll(tx, statements)).catch(() => {});
}

/** The errors after which MySQL may have ended the transaction without the caller's knowledge. */
const mysqlRollbacks: unknown[] = [1020, 1205, 1213];

async function needsAbort(tx: Database, failure: unknown): Promise<boolean> {
  const errorOf = (...statements: string[]) =>
    runAll(
      tx,
      statements.map((sql) => [sql, []]),
    ).then(
      () => undefined,
      (error: { code?: unknown }) => error,
    );
  // A transaction in which a statement has failed refuses every query.
  if (tx.dialect === "postgres") return (await errorOf("SELECT 1"))?.code === "25P02";
  // Only a transaction keeps a savepoint.
  const ended = await errorOf("SAVEPOINT queuebox_open", "RELEASE SAVEPOINT queuebox_open");
  const { errno } = Object(failure) as { errno?: number };
  return !ended || (!restarts(tx) && mysqlRollbacks.includes(errno));
}

/**
 * Queues statements. An error keeps only the driver's message and codes, because drivers and ORMs
 * attach the values, which include the payload and the claim token.
 */
async function runAll(tx: Database, statements: Statement[]): Promise<Rows[]> {
  try {
    if (tx.runAll) return await tx.runAll(statements);
    return await allInOrder(statements.map((statement) => tx.run(...statement)));
  } catch (thrown) {
    const { property } = dialects[tx.dialect].errors;
    let error = Object(thrown) as Record<string, unknown>;
    for (let depth = 0; depth < 8 && error[property] === undefined && error.cause; depth++) {
      error = Object(error.cause) as Record<string, unknown>;
    }
    const codes = ["code", "errno", "sqlState", "number"].filter((name) => name in error);
    throw Object.assign(
      new Error(typeof error.message === "string" ? error.message : "the statement failed"),
      Object.fromEntries(codes.map((name) => [name, error[name]])),
    );
  }
}

function raised(tx: Database, error: unknown, kind: ErrorKind): boolean {
  const { errors } = dialects[tx.dialect];
  return (error as Record<string, unknown> | undefined)?.[errors.property] === errors[kind];
}

/** The name of a problem starts with its argument, as in ordering_key_too_long. */
const problemPattern = /queuebox: ((\w+?)_(?:too|out|is|not|and|has|malformed).*)/;

/** Converts an argument error, and explains missing routines. */
function translate(tx: Database, error: Error): Error {
  if (raised(tx, error, "noTransaction")) return noTransaction();
  if (raised(tx, error, "missing")) {
    const message =
      "cannot find QueueBox's routines; run queuebox-server migrate, " +
      `or set the client's sqlSchema to their location: ${error.message}`;
    return Object.assign(new Error(message), error);
  }
  if (!raised(tx, error, "invalid")) return error;
  const [, problem, argument] = problemPattern.exec(error.message) ?? [];
  if (!problem || !argument) return error;
  if (/^(payload|result)_too_large/.test(problem)) {
    return new QueueBoxError(tooLarge(argument, problem));
  }
  return v.invalid(argument.replace(/delay$/, "delay_ms"), `is invalid (${problem})`);
}
