import { randomBytes } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import {
  EnqueueRequestSchema,
  type EnqueueRequest,
} from "./gen/queuebox/v1/producer_service_pb.js";
import * as v from "./validate.js";

/** The attribute that names a message's task. */
export const taskAttribute = "queuebox-task";

/** Identifies a message in a log line. */
export function describeMessage(
  queue: string,
  id: string,
  attributes: Record<string, string>,
): string {
  const task = attributes[taskAttribute];
  return `queue "${queue}", ${task ? `task ${JSON.stringify(task)}, ` : ""}message ${id}`;
}

/** The task whose handler receives the messages of every task that has no handler of its own. */
export const anyTask = "*";

/** The reason code of a message that was completed without its result. */
export const resultDropped = "result_dropped";

export type MessageState = "PENDING" | "PROCESSING" | "COMPLETED" | "DEAD" | "CANCELLED";

/** A snapshot of a message. A string that does not apply is empty. */
export interface MessageSnapshot<Result> {
  /** Empty if the message was refused. */
  id: string;
  state: MessageState;
  finished: boolean;
  /** Undefined unless the message was completed with a result. */
  result: Result | undefined;
  /** Why the message is dead, such as `ATTEMPTS_EXHAUSTED`. */
  deadReason: string;
  /** The code of a dead letter, or `result_dropped` if the work's result could not be stored. */
  reasonCode: string;
  /** The latest error, in any state. */
  lastError: string;
  /** True if the server refused a message from SQL. It is `DEAD`, and `lastError` says why. */
  refused: boolean;
  /** The number of attempts so far, including one that is running. */
  attempt: number;
  createTime: Date | undefined;
  /** When the latest attempt began. */
  claimTime: Date | undefined;
  finishTime: Date | undefined;
  /** The latest text that a worker reported, or an empty string. */
  progress: string;
  /** The id of the message that cancelled this one with `replacePending`, or an empty string. */
  replacedBy: string;
}

/** The effect of a settlement on its message. */
export type SettleOutcome = "COMPLETED" | "RETRIED" | "DEAD" | "RELEASED" | "CANCELLED";

/** The numbers of a batch's finished members. One that was deleted unfinished is cancelled. */
export interface BatchOutcome {
  readonly completed: number;
  readonly dead: number;
  readonly cancelled: number;
}

/** Describes a delivered message. A string that was not set is empty. See EnqueueOptions. */
export interface MessageInfo {
  readonly id: string;
  readonly queue: string;
  /** The number of this attempt, starting at 1. */
  readonly attempt: number;
  /**
   * The maximum number of attempts, or 0 if there is no limit. In the job of a handler with a
   * RetryPolicy, it is the smaller of the message's limit and the policy's.
   */
  readonly maxAttempts: number;
  readonly idempotencyKey: string;
  readonly orderingKey: string;
  readonly groupKey: string;
  readonly batchKey: string;
  readonly batchQueue: string;
  readonly afterBatch: string;
  /** How the members of `afterBatch` ended. If `afterBatch` is empty, the counts are 0. */
  readonly batchOutcome: BatchOutcome;
  readonly priority: number;
  readonly contentType: string;
  readonly attributes: Readonly<Record<string, string>>;
  readonly metadata: Readonly<Record<string, string>>;
  /** When the message was enqueued, by the database clock. */
  readonly createTime: Date;
  /** The error text of the previous attempt. */
  readonly lastError: string;
}

/** Options of one message. Keys and the content type are limited to 255 bytes. */
export interface EnqueueOptions {
  /** Deduplicates the message. See also `ClientOptions.generateKeys`. */
  idempotencyKey?: string;
  /** Messages with the same key are handled one at a time, in enqueue order. */
  orderingKey?: string;
  /** A group, such as a tenant. Groups take turns, and the queue's group limits apply to each. */
  groupKey?: string;
  /** The batch of which the message is a member. `startBatch` sets it for you. */
  batchKey?: string;
  /** The home queue of `batchKey`, which holds its callback. Defaults to the message's queue. */
  batchQueue?: string;
  /**
   * Holds the message until this batch of its queue has no unfinished member, so enqueue it after
   * the members or with the last of them. It cannot be combined with `orderingKey`, `expireTime` or
   * membership of the same batch.
   */
  afterBatch?: string;
  /** Makes dead and cancelled members hold a callback too. See `acceptBatchFailures`. */
  requireSuccess?: boolean;
  /** Keeps a follow-up out of the completed message's group. */
  leaveGroup?: boolean;
  /** Keeps a follow-up out of the completed message's batch. */
  leaveBatch?: boolean;
  /**
   * Supersedes the older messages with the same `orderingKey`, unless they are running. Add
   * `delayMs` to debounce.
   */
  replacePending?: boolean;
  /**
   * With `replacePending`, how long replacements can postpone the work, from the first replaced
   * message. It must be at least `delayMs`. By default there is no limit.
   */
  maxDelayMs?: number;
  /** Higher priorities are claimed first. The default is 0. */
  priority?: number;
  /** The delay before the message can be claimed, up to 10 years. */
  delayMs?: number;
  /** When the message can be claimed. It cannot be combined with `delayMs`. */
  availableTime?: Date;
  /** After this time, the message is dead-lettered instead of delivered. */
  expireTime?: Date;
  /** Defaults to the queue's setting. */
  maxAttempts?: number;
  /** Defaults to the codec's media type. */
  contentType?: string;
  /** Application headers: up to 64 entries and 64 KiB. */
  attributes?: Record<string, string>;
  /** Headers that deduplication ignores, such as a trace context: up to 64 entries and 4 KiB. */
  metadata?: Record<string, string>;
}

export const enqueueRules: Record<keyof EnqueueOptions, v.Rule> = {
  idempotencyKey: v.text,
  orderingKey: v.text,
  groupKey: v.text,
  batchKey: v.text,
  batchQueue: v.text,
  afterBatch: v.text,
  requireSuccess: v.boolean,
  leaveGroup: v.boolean,
  leaveBatch: v.boolean,
  replacePending: v.boolean,
  maxDelayMs: v.milliseconds(0),
  priority: v.integer(-v.maxInt32 - 1),
  delayMs: v.milliseconds(0),
  availableTime: v.date,
  expireTime: v.date,
  maxAttempts: v.integer(0),
  contentType: v.text,
  attributes: v.textMap,
  metadata: v.textMap,
};

/** @internal Refuses the combinations that the server refuses, also where no server is involved. */
export function checkCombination(queue: string, options: EnqueueOptions, prefix: string): void {
  type Name = keyof EnqueueOptions;
  const refuse = (name: Name, problem: string) => {
    if (options[name]) throw v.invalid(prefix + name, problem);
  };
  const excludes = (name: Name, ...others: Name[]) => {
    const other = others.find((other) => options[other]);
    if (other) refuse(name, `cannot be combined with ${other}`);
  };
  const requires = (name: Name, other: Name) => {
    if (!options[other]) refuse(name, `requires ${other}`);
  };

  if (options.orderingKey?.startsWith("\x1d")) refuse("orderingKey", "must not start with U+001D");
  requires("batchQueue", "batchKey");
  excludes("afterBatch", "orderingKey", "expireTime");
  if (options.afterBatch === options.batchKey && (options.batchQueue || queue) === queue) {
    refuse("afterBatch", "cannot be the batch of which the message is a member");
  }
  requires("requireSuccess", "afterBatch");
  excludes("leaveGroup", "groupKey");
  excludes("leaveBatch", "batchKey");
  requires("replacePending", "orderingKey");
  excludes("batchKey", "replacePending");
  requires("maxDelayMs", "replacePending");
  const { delayMs = 0, maxDelayMs = 0 } = options;
  if (maxDelayMs < delayMs) refuse("maxDelayMs", `must be at least delayMs (${delayMs})`);
}

/** An encoded message that has not been sent yet. */
export interface Outgoing {
  queue: string;
  data: unknown;
  options: EnqueueOptions;
  payload: Uint8Array;
  contentType: string;
  /** Rejects if the payload does not match the queue's schema. */
  validate(): Promise<void>;
  /** Throws instead. Only an asynchronous schema returns a promise. */
  validateNow(): Promise<unknown> | undefined;
  /** Starts declaring the queue's settings in the background, if it has any. */
  declare(): void;
}

/** @internal Receives a message in a test, instead of the server, and returns its id. */
export type Recorder = (message: Outgoing) => string;

/** A queue or a task that accepts `Input`. */
export interface Destination<Input> {
  enqueue(data: Input): Promise<unknown>;
  /** @internal */
  prepare(data: Input, options: EnqueueOptions, prefix?: string): Outgoing;
}

/** A settlement other than a completion. */
export type Failure =
  | { type: "retry"; error: string; reasonCode?: string; delayMs?: number }
  | { type: "dead-letter"; error: string; reasonCode: string }
  | { type: "release"; delayMs?: number; unhandledError?: string };

/** What a handler saves. An absent field keeps the stored value, and an empty one clears it. */
export interface Saved {
  checkpoint?: Uint8Array;
  progress?: string;
}

/** The encoded output of a successful handler. */
export interface Completion {
  type: "complete";
  result?: Uint8Array;
  /** Why the result was dropped. */
  resultError?: string;
  followUps: Outgoing[];
}

/** @internal */
export function toRequest(
  { queue, payload, contentType, options }: Outgoing,
  tracer: { inject(metadata: Record<string, string>): Record<string, string> },
): EnqueueRequest {
  return create(EnqueueRequestSchema, {
    ...options,
    queue,
    payload,
    contentType,
    delayMs: toInt64(options.delayMs),
    maxDelayMs: toInt64(options.maxDelayMs),
    availableTime: options.availableTime && timestampFromDate(options.availableTime),
    expireTime: options.expireTime && timestampFromDate(options.expireTime),
    metadata: tracer.inject(options.metadata ?? {}),
  });
}

export function toInt64(value: number | undefined): bigint | undefined {
  return value === undefined ? undefined : BigInt(Math.ceil(value));
}

/** A generated key starts with the time, so that inserts into the index of keys stay local. */
export function generateKey(prefix: string): string {
  const microseconds = (Date.now() * 1000).toString(16).padStart(14, "0");
  return `${prefix}-${microseconds}${randomBytes(10).toString("hex")}`;
}
