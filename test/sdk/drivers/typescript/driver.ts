// The conformance driver of the TypeScript SDK. See docs/internals/sdk-conformance.md.

import { once } from "node:events";
import { existsSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import * as qb from "@queuebox/client";
import {
  completeInTransaction,
  enqueueInTransaction,
  fromMysql2,
  fromPg,
  type Transaction,
} from "@queuebox/client/sql";

type Fields<Strings extends string, Numbers extends string> = Record<Strings, string> &
  Record<Numbers, number>;

interface Message extends Fields<"key" | "ordering_key", "priority" | "delay_ms" | "max_attempts"> {
  data: unknown;
  attributes?: Record<string, string>;
  invalid_key?: boolean;
}

interface Step extends Fields<"do" | "path" | "queue" | "sql" | "text" | "code", "ms" | "size"> {
  attempt?: number;
  message: Message;
  value: unknown;
  commit: boolean;
  ignore_error?: boolean;
}

type Command = Fields<"op" | "queue" | "codec" | "id" | "sql" | "action" | "traceparent", "max"> &
  Fields<
    "address" | "token" | `${"ca" | "cert" | "key"}_file`,
    `${"deadline" | "timeout" | "lease" | "wait" | "stop_timeout"}_ms`
  > & {
    tracing?: boolean;
    key?: string;
    database: Fields<"engine" | "host" | "user" | "password" | "name", "port">;
    message: Message;
    messages: Message[];
    commit: boolean;
    queues: { name: string; codec: string; concurrency: number; echo?: boolean }[];
  };

const invalidText = "bad\0\udce9";
const claims = new Map<string, qb.Claim>();
let client: qb.Client;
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
  const { code, reason, field, message } = error as qb.QueueBoxError;
  return { code, reason, field, message };
}

function queueOf(name: string, codec = "json"): qb.Queue {
  return client.queue<unknown>(
    name,
    codec === "bytes" ? { codec: qb.bytes, resultCodec: qb.bytes } : {},
  );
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
  };
}

async function causeOf({ signal }: qb.Job): Promise<string> {
  if (!signal.aborted) await once(signal, "abort");
  return (signal.reason as qb.Cancellation).cause;
}

async function gate(path: string, ms = 10): Promise<void> {
  while (!existsSync(path)) await sleep(ms);
}

type Connection = Transaction & { query(sql: string): Promise<unknown>; end(): Promise<void> };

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
        job.followUp(queueOf(step.queue), step.message.data, optionsOf(step.message));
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
      case "return":
        return step.value;
      case "return_large":
        return "x".repeat(step.size);
      case "return_invalid":
        return 1n;
      case "throw":
        throw new Error(step.text);
      case "throw_invalid":
        throw new Error(invalidText);
      case "panic":
        throw null as unknown;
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

const operations: Record<string, (c: Command) => Promise<object | void>> = {
  async connect(c) {
    database = c.database;
    client = new qb.Client({
      address: c.address,
      token: c.token,
      caFile: c.ca_file,
      certFile: c.cert_file,
      keyFile: c.key_file,
      timeoutMs: c.deadline_ms,
      tracer: c.tracing ? await startTracing() : undefined,
    });
  },
  enqueue: ({ queue, codec, message, traceparent }) =>
    withTrace(traceparent, () =>
      queueOf(queue, codec).enqueue(dataOf(message, codec), optionsOf(message)),
    ),
  async enqueue_batch({ queue, codec, messages }) {
    const batch = messages.map((m) => ({ data: dataOf(m, codec), ...optionsOf(m) }));
    return { results: await queueOf(queue, codec).enqueueBatch(batch) };
  },
  enqueue_tx: ({ queue, codec, message, sql, commit, traceparent }) =>
    withTransaction(async (db) => {
      await db.query(sql);
      const { idempotencyKey } = await withTrace(traceparent, () =>
        enqueueInTransaction(db, queueOf(queue, codec), dataOf(message, codec), optionsOf(message)),
      );
      await db.query(commit ? "COMMIT" : "ROLLBACK");
      return { reference: idempotencyKey };
    }),
  async wait(c) {
    const target = c.key ? { idempotencyKey: c.key } : c.id;
    const result =
      (await queueOf(c.queue, c.codec).result(target, { timeoutMs: c.timeout_ms })) ?? null;
    return {
      result: result instanceof Uint8Array ? Buffer.from(result).toString("base64") : result,
    };
  },
  async cancel(c) {
    await queueOf(c.queue).cancel(c.id);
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
    const worker = new qb.Worker(client, { stopTimeoutMs: c.stop_timeout_ms });
    for (const { name, codec, concurrency, echo } of c.queues) {
      const options = { concurrency, leaseMs: c.lease_ms, timeoutMs: c.timeout_ms };
      worker.handle(queueOf(name, codec), options, async (job) => {
        const emit = (event: string, fields = {}) =>
          write({ event, id: job.id, attempt: job.attempt, ...fields });
        emit("started");
        try {
          return echo ? job.data : await runSteps(job, emit);
        } finally {
          emit("finished");
        }
      });
    }
    await worker.run();
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line) as Command;
  try {
    write({ ok: (await operations[command.op]!(command)) ?? {} });
  } catch (error) {
    write({ error: describe(error) });
  }
  if (command.op === "work") break;
}
process.exit(0);
