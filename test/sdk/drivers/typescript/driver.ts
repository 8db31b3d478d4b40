// The conformance driver of the TypeScript SDK. See docs/internals/write-a-client.md.

import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { existsSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import * as qb from "@queuebox/client";
import {
  completeInTransaction,
  enqueueInDatabase,
  enqueueInTransaction,
  fromMysql2,
  fromPg,
  type Database,
} from "@queuebox/client/sql";
import * as v from "valibot";

type Fields<Strings extends string, Numbers extends string> = Record<Strings, string> &
  Record<Numbers, number>;

interface Message extends Fields<"key" | "ordering_key", "priority" | "delay_ms" | "max_attempts"> {
  data: unknown;
  task?: string;
  attributes?: Record<string, string>;
  invalid_key?: boolean;
  group_key?: string;
  batch_key?: string;
  batch_queue?: string;
  after_batch?: string;
  require_success?: boolean;
  leave_group?: boolean;
  leave_batch?: boolean;
  replace_pending?: boolean;
  max_delay_ms?: number;
}

interface Step extends Fields<"do" | "path" | "queue" | "sql" | "text" | "code", "ms" | "size"> {
  attempt?: number;
  cause?: string;
  progress?: string;
  message: Message;
  value: unknown;
  commit: boolean;
  ignore_error?: boolean;
}

interface WorkQueue extends Fields<"name" | "codec", "concurrency"> {
  prefetch?: number;
  echo?: boolean;
  settings?: object;
  tasks?: string[];
  tasks_only?: boolean;
  task_timeouts_ms?: Record<string, number>;
  task_retries?: Record<string, object>;
}

type Command = Fields<"op" | "queue" | "codec" | "id" | "sql" | "action" | "traceparent", "max"> &
  Fields<
    "address" | "token" | `${"ca" | "cert" | "key"}_file`,
    `${"deadline" | "timeout" | "lease" | "wait" | "stop_timeout"}_ms`
  > & {
    tracing?: boolean;
    generate_keys?: boolean;
    background?: boolean;
    autocommit?: boolean;
    settings: object;
    key?: string;
    name: string;
    cron?: string;
    time_zone?: string;
    every_ms?: number;
    count?: number;
    database: Fields<"engine" | "host" | "user" | "password" | "name", "port">;
    message: Message;
    messages: Message[];
    members: { queue: string; message: Message }[];
    commit: boolean;
    queues: WorkQueue[];
    middleware?: boolean;
    task?: string;
    selection: object;
    limit?: number;
    page_token?: string;
    include_data?: boolean;
  };

const invalidText = "bad\0\udce9";
const claims = new Map<string, qb.Claim>();
const ambient = new AsyncLocalStorage<unknown>();
let client: qb.Client;
let worker: qb.Worker;
let database: Command["database"];

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

function write(value: object): void {
  for (let line = Buffer.from(JSON.stringify(value) + "\n"); line.length > 0;) {
    try {
      line = line.subarray(writeSync(1, line));
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EAGAIN") throw error;
      block(1);
    }
  }
}

function describe(error: unknown): object {
  const { code, reason, field, message, replacedBy } = error as qb.MessageFailedError;
  const key = error instanceof qb.QueueBoxError ? error.metadata.batch_key : undefined;
  return { code, reason, field, message, replaced_by: replacedBy, batch_key: key };
}

const order = v.object({
  unit_price: v.pipe(v.number(), v.integer()),
  gift_note: v.optional(v.string()),
  total: v.optional(v.string()),
  paid_at: v.optional(v.pipe(v.string(), v.isoTimestamp())),
  receipt: v.optional(v.pipe(v.string(), v.base64())),
});

const codecs: Record<string, qb.QueueOptions<unknown, unknown>> = {
  bytes: { codec: qb.bytes, resultCodec: qb.bytes },
  typed: { schema: order, resultSchema: order },
};

function camelKeys(fields: object): object {
  const camel = (name: string) => name.replace(/_(.)/g, (_, next: string) => next.toUpperCase());
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [camel(name), value]));
}

function queueOf(name: string, codec = "json", settings?: object): qb.Queue {
  return client.queue(name, { ...codecs[codec], settings: settings && camelKeys(settings) });
}

function taskOf(name: string, codec: string, message?: Message, settings?: object): qb.Task {
  const queue = queueOf(name, codec, settings);
  return message?.task === undefined ? queue : queue.task(message.task);
}

function targetOf({ id, key }: Command): qb.Target {
  return key ? { idempotencyKey: key } : id;
}

function resultOf(result: unknown): unknown {
  return result instanceof Uint8Array ? Buffer.from(result).toString("base64") : (result ?? null);
}

function dataOf({ data }: Message, codec: string): unknown {
  return codec === "bytes" ? Buffer.from(data as string, "base64") : data;
}

function optionsOf(m: Message): qb.EnqueueOptions {
  return {
    idempotencyKey: m.invalid_key ? invalidText : m.key,
    orderingKey: m.ordering_key,
    priority: m.priority,
    delayMs: m.delay_ms,
    maxAttempts: m.max_attempts,
    attributes: m.attributes,
    groupKey: m.group_key,
    batchKey: m.batch_key,
    batchQueue: m.batch_queue,
    afterBatch: m.after_batch,
    requireSuccess: m.require_success,
    leaveGroup: m.leave_group,
    leaveBatch: m.leave_batch,
    replacePending: m.replace_pending,
    maxDelayMs: m.max_delay_ms,
  };
}

async function causeOf({ signal }: qb.Job): Promise<string> {
  if (!signal.aborted) await once(signal, "abort");
  return (signal.reason as qb.Cancellation).cause;
}

async function gate(path: string, ms = 10): Promise<void> {
  while (!existsSync(path)) await sleep(ms);
}

type Connection = Database & { query(sql: string): Promise<unknown>; end(): Promise<void> };

async function connectDatabase(): Promise<Connection> {
  const { engine, name, ...server } = database;
  const config = { ...server, database: name };
  if (engine === "mysql") {
    const db = await (await import("mysql2/promise")).createConnection(config);
    return { ...fromMysql2(db), query: (sql) => db.query(sql), end: () => db.end() };
  }
  const db = new (await import("pg")).Client(config);
  await db.connect();
  return { ...fromPg(db), query: (sql) => db.query(sql), end: () => db.end() };
}

/** Begins a transaction. Closing the connection rolls it back, unless `run` has committed it. */
async function withTransaction<T>(run: (db: Connection) => Promise<T>): Promise<T> {
  const db = await connectDatabase();
  try {
    await db.query("BEGIN");
    return await run(db);
  } finally {
    await db.end();
  }
}

async function withTrace<T>(traceparent: string, run: () => Promise<T>): Promise<T> {
  if (!traceparent) return run();
  const { context, propagation } = await import("@opentelemetry/api");
  return context.with(propagation.extract(context.active(), { traceparent }), run);
}

async function startTracing(): Promise<qb.Tracer> {
  const { NodeTracerProvider, NoopSpanProcessor } = await import("@opentelemetry/sdk-trace-node");
  const processor = new NoopSpanProcessor();
  processor.onEnd = (span) => {
    const { traceId: trace_id, spanId: span_id } = span.spanContext();
    write({
      event: "span",
      name: span.name,
      trace_id,
      span_id,
      parent_id: span.parentSpanContext?.spanId,
    });
  };
  new NodeTracerProvider({ spanProcessors: [processor] }).register();
  return (await import("@queuebox/client/otel")).createTracer();
}

function saved(job: qb.Job, saving: Promise<void>): Promise<object> {
  return saving.then(
    async () => ({ checkpoint: await job.loadCheckpoint() }),
    (error) => ({ error: describe(error) }),
  );
}

function scheduleOf(schedule: qb.Schedule): object {
  const { name, cron, timeZone, everyMs, paused, owner, suspended } = schedule;
  return { name, cron, time_zone: timeZone, every_ms: everyMs, paused, owner, suspended };
}

function batchOf({ waitingCallbacks, cancelRequested, ...batch }: qb.Batch): object {
  return { ...batch, waiting_callbacks: waitingCallbacks, cancel_requested: cancelRequested };
}

function listedOf(message: qb.ListedMessage): object {
  const fields = {
    id: message.id,
    task: message.task,
    status: message.status,
    attempt: message.attempt,
    dead_reason: message.deadReason,
    reason_code: message.reasonCode,
    last_error: message.lastError,
    progress: message.progress,
    idempotency_key: message.idempotencyKey,
    ordering_key: message.orderingKey,
    group_key: message.groupKey,
    attributes: message.attributes,
    create_time_ms: message.createTime?.getTime(),
    available_time_ms: message.availableTime?.getTime(),
    claim_time_ms: message.claimTime?.getTime(),
    finish_time_ms: message.finishTime?.getTime(),
  };
  try {
    return { ...fields, data: resultOf(message.data) };
  } catch {
    return { ...fields, data_failed: true };
  }
}

/** Reports the outcome that a handler chose, and gives an ordinary error another outcome. */
const classify: qb.Middleware = async ({ id, attempt, maxAttempts }, next) => {
  try {
    return await next();
  } catch (cause) {
    const outcomes = { snooze: qb.Snooze, reject: qb.Reject, retry_after: qb.RetryAfter };
    for (const [name, type] of Object.entries(outcomes)) {
      if (!(cause instanceof type)) continue;
      write({ event: "recognized", id, attempt, name });
      throw cause;
    }

    if (maxAttempts > 0 && attempt >= maxAttempts)
      throw new qb.Reject("wrapped", "wrapped", { cause });
    throw new qb.RetryAfter(60_000, "wrapped", { cause });
  }
};

async function runSteps(job: qb.Job, emit: (event: string, fields?: object) => void) {
  for (const step of job.data as Step[]) {
    if (step.attempt && step.attempt !== job.attempt) continue;
    switch (step.do) {
      case "sleep":
        await sleep(step.ms);
        break;
      case "gate":
        await gate(step.path, step.ms);
        break;
      case "block":
        block(step.ms);
        break;
      case "await_cancel":
        emit("cancelled", { cause: await causeOf(job) });
        break;
      case "follow_up":
        job.followUp(
          taskOf(step.queue, "json", step.message),
          step.message.data,
          optionsOf(step.message),
        );
        break;
      case "complete_tx": {
        const error = await withTransaction(async (db) => {
          if (step.ignore_error) await db.query(step.sql);
          await completeInTransaction(db, job, { result: step.value }).catch(async (error) => {
            if (step.ignore_error) await db.query("COMMIT");
            throw error;
          });
          if (!step.ignore_error) await db.query(step.sql);
          emit("tx_open");
          await gate(step.path);
          await db.query(step.commit ? "COMMIT" : "ROLLBACK");
        }).catch(describe);
        emit("tx_closed", { error });
        break;
      }
      case "save_checkpoint":
        emit("saved", await saved(job, job.saveCheckpoint(step.value, step.progress)));
        break;
      case "clear_checkpoint":
        emit("saved", await saved(job, job.clearCheckpoint()));
        break;
      case "report_progress":
        emit("saved", await saved(job, job.reportProgress(step.text)));
        break;
      case "set_context":
        ambient.enterWith(step.value);
        break;
      case "return":
        return step.value;
      case "return_large":
        return "x".repeat(step.size);
      case "return_invalid":
        return 1n;
      case "return_nan":
        return { price: NaN };
      case "throw":
        throw new Error(step.text, step.cause ? { cause: new Error(step.cause) } : {});
      case "throw_invalid":
        throw new Error(invalidText);
      case "panic":
        throw null as unknown;
      case "crash":
        return process.kill(process.pid, "SIGKILL");
      case "reject":
        throw new qb.Reject(step.code, step.text);
      case "retry_after":
        throw new qb.RetryAfter(step.ms, step.text);
      case "snooze":
        throw new qb.Snooze(step.ms);
      default:
        throw new Error(`unknown step ${step.do}`);
    }
  }
}

const operations: Record<string, (c: Command) => Promise<object | void> | object> = {
  async connect(c) {
    database = c.database;
    client = new qb.Client({
      address: c.address,
      token: c.token,
      caFile: c.ca_file,
      certFile: c.cert_file,
      keyFile: c.key_file,
      timeoutMs: c.deadline_ms,
      generateKeys: c.generate_keys,
      tracer: c.tracing ? await startTracing() : undefined,
    });
  },
  enqueue: ({ queue, codec, message, settings, traceparent }) =>
    withTrace(traceparent, () =>
      taskOf(queue, codec, message, settings).enqueue(dataOf(message, codec), optionsOf(message)),
    ),
  async enqueue_batch({ queue, codec, messages }) {
    const batch = messages.map((m) => ({ data: dataOf(m, codec), ...optionsOf(m) }));
    return { results: await taskOf(queue, codec, messages[0]).enqueueBatch(batch) };
  },
  async enqueue_tx({ queue, codec, message, settings, sql, commit, autocommit, traceparent }) {
    const task = taskOf(queue, codec, message, settings);
    const send = async (enqueue: typeof enqueueInTransaction, db: Connection) => {
      const { idempotencyKey } = await withTrace(traceparent, () =>
        enqueue(db, task, dataOf(message, codec), optionsOf(message)),
      );
      return { reference: idempotencyKey };
    };
    if (autocommit) {
      const db = await connectDatabase();
      return send(enqueueInDatabase, db).finally(() => db.end());
    }
    return withTransaction(async (db) => {
      await db.query(sql);
      const sent = await send(enqueueInTransaction, db);
      await db.query(commit ? "COMMIT" : "ROLLBACK");
      return sent;
    });
  },
  async wait(c) {
    const options = { timeoutMs: c.timeout_ms };
    return { result: resultOf(await queueOf(c.queue, c.codec).result(targetOf(c), options)) };
  },
  async state(c) {
    const status = await queueOf(c.queue, c.codec).state(targetOf(c));
    return {
      id: status.id,
      state: status.state,
      finished: status.finished,
      refused: status.refused,
      attempt: status.attempt,
      progress: status.progress,
      create_time_ms: status.createTime?.getTime() ?? null,
      claim_time_ms: status.claimTime?.getTime() ?? null,
      finish_time_ms: status.finishTime?.getTime() ?? null,
      result: resultOf(status.result),
      dead_reason: status.deadReason,
      reason_code: status.reasonCode,
      last_error: status.lastError,
      replaced_by: status.replacedBy,
    };
  },
  declare: (c) => queueOf(c.queue).declare(camelKeys(c.settings)),
  async stats(c) {
    const { leaseExpired, oldestDueAgeMs, ...rest } = await queueOf(c.queue).stats();
    return { stats: { ...rest, lease_expired: leaseExpired, oldest_due_age_ms: oldestDueAgeMs } };
  },
  pause: (c) => queueOf(c.queue).pause(),
  resume: (c) => queueOf(c.queue).resume(),
  async messages(c) {
    const queue = queueOf(c.queue, c.codec);
    const scope = c.task === undefined ? queue : queue.task(c.task);
    const selection = camelKeys(c.selection);
    if (c.action === "redrive" || c.action === "purge") {
      return { count: await scope[c.action](selection) };
    }

    const page = await scope.listMessages({
      ...selection,
      limit: c.limit,
      pageToken: c.page_token,
      includeData: c.include_data,
    });
    return { messages: page.messages.map(listedOf), next_page_token: page.nextPageToken };
  },
  async cancel(c) {
    await queueOf(c.queue).cancel(c.id);
  },
  async batch({ codec, message, key = "", ...c }) {
    const queue = taskOf(c.queue, codec, message);
    switch (c.action) {
      case "get":
        return { batch: batchOf(await queue.getBatch(key)) };
      case "accept_failures":
        return { batch: batchOf(await queue.acceptBatchFailures(key)) };
      case "cancel": {
        const batch = await queue.cancelBatch(key);
        return { batch: batchOf(batch), skipped_queues: batch.skippedQueues };
      }
      default: {
        const members = c.members.map((m) =>
          taskOf(m.queue, "json", m.message).member(m.message.data, optionsOf(m.message)),
        );
        const started = await queue.startBatch(members, dataOf(message, codec), optionsOf(message));
        return { key: started.key, ids: started.memberIds, ...started.callback };
      }
    }
  },
  async schedule({ name, codec, message, ...c }) {
    const queue = taskOf(c.queue, codec, message);
    switch (c.action) {
      case "put":
        return scheduleOf(
          await queue.putSchedule(name, dataOf(message, codec), {
            cron: c.cron,
            timeZone: c.time_zone,
            everyMs: c.every_ms,
            attributes: message.attributes,
            groupKey: message.group_key,
          }),
        );
      case "get":
      case "pause":
      case "resume":
        return scheduleOf(await queue[`${c.action}Schedule`](name));
      case "list":
        return { names: (await queue.listSchedules()).map((schedule) => schedule.name) };
      case "run":
        return { id: await queue.runSchedule(name) };
      case "preview":
        return { times: (await queue.previewSchedule(name, { count: c.count })).map(Number) };
      default:
        return queue.deleteSchedule(name);
    }
  },
  async claim(c) {
    const claimed = await queueOf(c.queue).claim({
      maxMessages: c.max,
      leaseMs: c.lease_ms,
      waitMs: c.wait_ms,
    });
    for (const claim of claimed) claims.set(claim.id, claim);
    return { ids: claimed.map((claim) => claim.id) };
  },
  async settle({ id, action }) {
    const claim = claims.get(id)!;
    if (action === "complete") await claim.complete();
    else if (action === "retry") await claim.retry("failed");
    else if (action === "dead_letter") await claim.deadLetter("rejected", "failed");
    else await claim.release();
  },
  await_cancel: async ({ id }) => ({ cause: await causeOf(claims.get(id)!) }),
  async work(c) {
    const onFailure = (error: unknown) => write({ event: "failed", error: describe(error) });
    worker = new qb.Worker(client, {
      stopTimeoutMs: c.stop_timeout_ms,
      onFailure: c.background ? onFailure : undefined,
    });
    if (c.middleware) worker.use(classify);
    for (const { name, codec, concurrency, echo, settings, tasks = [], ...rest } of c.queues) {
      const options = {
        concurrency,
        prefetch: rest.prefetch,
        leaseMs: c.lease_ms,
        timeoutMs: c.timeout_ms,
      };
      const handler = (task?: string) => async (job: qb.Job) => {
        const emit = (event: string, fields = {}) =>
          write({ event, id: job.id, attempt: job.attempt, ...fields });
        emit("started", {
          task,
          max_attempts: job.maxAttempts,
          context: ambient.getStore() ?? null,
          group_key: job.groupKey,
          batch_key: job.batchKey,
          batch_queue: job.batchQueue,
          after_batch: job.afterBatch,
          batch_outcome: job.batchOutcome,
          checkpoint: await job.loadCheckpoint(),
        });
        try {
          return echo ? job.data : await runSteps(job, emit);
        } finally {
          emit("finished");
        }
      };
      const queue = queueOf(name, codec, settings);
      if (!rest.tasks_only) worker.handle(queue, options, handler());
      for (const task of tasks) {
        const timeoutMs = rest.task_timeouts_ms?.[task] ?? c.timeout_ms;
        const policy = rest.task_retries?.[task];
        const own = { ...options, timeoutMs, retry: policy && camelKeys(policy) };
        worker.handle(queue.task(task, codecs[codec]), own, handler(task));
      }
    }
    await (c.background ? worker.start() : worker.run());
  },
  status() {
    const { error, ...status } = worker.status();
    return { ...status, error: error && describe(error) };
  },
  stop: () => worker.stop(),
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line) as Command;
  try {
    write({ ok: (await operations[command.op]!(command)) ?? {} });
  } catch (error) {
    write({ error: describe(error) });
  }
  if (command.op === "work" && !command.background) break;
}
process.exit(0);
