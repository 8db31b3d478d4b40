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

export type MessageState = "PENDING" | "PROCESSING" | "COMPLETED" | "DEAD" | "CANCELLED";

/** A snapshot of a message. The last three strings are empty unless the message is dead. */
export interface MessageStatus<Result> {
  id: string;
  state: MessageState;
  finished: boolean;
  /** Undefined unless the message was completed with a result. */
  result: Result | undefined;
  deadReason: string;
  reasonCode: string;
  lastError: string;
}

/** The effect of a settlement on its message. */
export type SettleOutcome = "COMPLETED" | "RETRIED" | "DEAD" | "RELEASED" | "CANCELLED";

/** Describes a delivered message. A string that was not set is empty. See EnqueueOptions. */
export interface MessageInfo {
  readonly id: string;
  readonly queue: string;
  /** The number of this attempt, starting at 1. */
  readonly attempt: number;
  /** The maximum number of attempts, or 0 if there is no limit. */
  readonly maxAttempts: number;
  readonly idempotencyKey: string;
  readonly orderingKey: string;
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
  priority: v.integer(-v.maxInt32 - 1),
  delayMs: v.milliseconds(0),
  availableTime: v.date,
  expireTime: v.date,
  maxAttempts: v.integer(0),
  contentType: v.text,
  attributes: v.textMap,
  metadata: v.textMap,
};

/** An encoded message that has not been sent yet. */
export interface Outgoing {
  queue: string;
  data: unknown;
  options: EnqueueOptions;
  payload: Uint8Array;
  contentType: string;
  /** Rejects if the payload does not match the queue's schema. */
  validate(): Promise<void>;
}

/** A queue or a task that accepts `Input`. */
export interface Destination<Input> {
  enqueue(data: Input): Promise<unknown>;
  /** @internal */
  prepare(data: Input, options: EnqueueOptions, prefix?: string): Outgoing;
}

/** A settlement other than a completion. */
export type Failure =
  | { type: "retry"; error: string; delayMs?: number }
  | { type: "dead-letter"; error: string; reasonCode: string }
  | { type: "release"; delayMs?: number };

/** The encoded output of a successful handler. */
export interface Completion {
  type: "complete";
  result?: Uint8Array;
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
