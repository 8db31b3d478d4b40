// Helpers for unit tests that run without a server.

import { encodeCheckpoint } from "./checkpoint.js";
import { Client } from "./client.js";
import { notCommitted, type Cancellation } from "./errors.js";
import { execute, type Handler, type Middleware } from "./handler.js";
import { JobState } from "./job.js";
import {
  enqueueRules,
  resultDropped,
  taskAttribute,
  type EnqueueOptions,
  type MessageInfo,
  type Outgoing,
} from "./message.js";
import type { Task } from "./queue.js";
import { applyPolicy, checkRetryPolicy, withLimit, type RetryPolicy } from "./retry-policy.js";
import * as v from "./validate.js";

/** A message that the code under test enqueued. */
export interface RecordedMessage {
  queue: string;
  /** The name of its task, if it has one. */
  task?: string;
  data: unknown;
  options: EnqueueOptions;
}

/**
 * Disconnects a client for good, and returns the list in which its enqueues are then recorded,
 * including those in a database. They are validated, but not deduplicated. A rollback does not
 * remove its messages. The client accepts declarations, `putSchedule` and `deleteSchedule`, but
 * does not check or run a schedule. Other requests fail.
 */
export function recordEnqueues(client: Client): RecordedMessage[] {
  v.check("client", client, v.having("a Client", "queue", "thread"));
  const enqueued: RecordedMessage[] = [];
  let count = 0;
  client.recorder = (message) => {
    enqueued.push(record(message));
    return `test-${++count}`;
  };
  void client.close(); // A unit test must never reach a real server.
  return enqueued;
}

/** A client whose enqueues are recorded. See {@link recordEnqueues}. */
export class TestClient extends Client {
  /** The enqueued messages, in order. */
  readonly enqueued: RecordedMessage[] = recordEnqueues(this);

  constructor() {
    super({ address: "127.0.0.1", token: "" });
  }
}

export interface RunOptions extends Partial<Omit<MessageInfo, "queue">> {
  /** Becomes `job.signal`, for example `AbortSignal.abort(new Cancellation("timeout"))`. */
  signal?: AbortSignal;
  middleware?: Middleware[];
  /** The handler's retry policy. Set `attempt` to test a later attempt. */
  retry?: RetryPolicy;
  /** The checkpoint of an earlier attempt. */
  checkpoint?: unknown;
}

export interface RunResult<Result> {
  /** The settlement that the handler and its retry policy selected. */
  outcome: "complete" | "retry" | "dead-letter" | "release";
  /** The result as a producer would receive it. */
  result?: Result;
  /** Empty unless the outcome is `complete`. */
  followUps: RecordedMessage[];
  /** The error text that the server would store. */
  error?: string;
  /** The code of a dead letter, `decode_error`, or `result_dropped` if the result cannot be stored. */
  reasonCode?: string;
  delayMs?: number;
  /** The checkpoint that was stored when the handler ended, if any. */
  checkpoint?: unknown;
  /** The last progress that the handler reported, if any. */
  progress?: string;
}

/**
 * Runs a handler once. The data and the result pass through the queue's codecs and schemas.
 * `completeInTransaction` records its result instead of writing it. The transaction counts as
 * committed if the handler returns.
 */
export async function runHandler<Data, Result, Input>(
  queue: Task<Data, Result, Input>,
  handler: NoInfer<Handler<Data, Result>>,
  data: NoInfer<Input>,
  options: RunOptions = {},
): Promise<RunResult<Result>> {
  v.check("queue", queue, v.queue);
  v.check("handler", handler, v.callable);
  v.checkOptions(options, {
    id: v.text,
    attempt: v.integer(1),
    maxAttempts: v.integer(0),
    idempotencyKey: v.text,
    orderingKey: v.text,
    groupKey: v.text,
    batchKey: v.text,
    batchQueue: v.text,
    afterBatch: v.text,
    batchOutcome: v.having("a BatchOutcome", "completed", "dead", "cancelled"),
    checkpoint: v.anything,
    priority: enqueueRules.priority,
    contentType: v.text,
    attributes: v.textMap,
    metadata: v.textMap,
    createTime: v.date,
    lastError: v.text,
    signal: v.signal,
    middleware: v.array,
    retry: v.object,
  });

  const {
    signal = new AbortController().signal,
    middleware = [],
    checkpoint,
    retry,
    ...overrides
  } = options;
  const policy = retry && checkRetryPolicy(retry);
  const payload = queue.payloads.encode("payload", data);
  const info: MessageInfo = {
    id: "test",
    queue: queue.queueName,
    attempt: 1,
    maxAttempts: 0,
    idempotencyKey: "",
    orderingKey: "",
    groupKey: "",
    batchKey: "",
    batchQueue: options.batchKey ? queue.queueName : "",
    afterBatch: "",
    batchOutcome: { completed: 0, dead: 0, cancelled: 0 },
    priority: 0,
    contentType: queue.payloads.codec.contentType,
    metadata: {},
    createTime: new Date(),
    lastError: "",
    ...overrides,
    attributes: {
      ...(queue.taskName && { [taskAttribute]: queue.taskName }),
      ...options.attributes,
    },
  };

  const state = new JobState(queue.results, {
    signal,
    checkpoint: checkpoint === undefined ? new Uint8Array() : encodeCheckpoint(checkpoint),
  });
  const message = { info: withLimit(info, policy), payload };
  let { action } = await execute(queue.payloads, handler, middleware, message, state);
  if (action.type === "complete" && state.transactional) action = state.simulated ?? notCommitted;

  const timedOut = (signal.reason as Partial<Cancellation> | undefined)?.cause === "timeout";
  if (action.type !== "complete" && (timedOut || !signal.aborted)) {
    action = applyPolicy(policy, info.attempt, action);
  }

  const { checkpoints } = state;
  const saved = {
    ...(checkpoints.checkpoint.length > 0 && { checkpoint: await checkpoints.load() }),
    ...(checkpoints.progress && { progress: checkpoints.progress }),
  };
  if (action.type !== "complete") {
    const { type, ...details } = action;
    return { outcome: type, followUps: [], ...details, ...saved };
  }

  const result = action.result?.length
    ? await queue.results.decode("result", action.result)
    : undefined;
  const dropped = action.resultError && { error: action.resultError, reasonCode: resultDropped };
  const followUps = action.followUps.map(record);
  return { outcome: "complete", result, followUps, ...dropped, ...saved };
}

function record({ queue, data, options }: Outgoing): RecordedMessage {
  const task = options.attributes?.[taskAttribute];
  return { queue, ...(task && { task }), data, options };
}
