export type { Batch, CancelledBatch, Member } from "./batch.js";
export type { Claim, ClaimOptions } from "./claim.js";
export { Client } from "./client.js";
export type { ClientOptions } from "./config.js";
export { bytes, json, type Codec } from "./codec.js";
export type { Declaration, QueueSettings } from "./declare.js";
export {
  Cancellation,
  MessageFailedError,
  QueueBoxError,
  ResultDroppedError,
  type CancellationCause,
  type ErrorCode,
} from "./errors.js";
export type { Handler, Middleware } from "./handler.js";
export { Reject, RetryAfter, Snooze } from "./outcomes.js";
export type { Job } from "./job.js";
export type { ListedMessage, ListOptions, MessagePage } from "./listing.js";
export type { Logger } from "./logger.js";
export type {
  BatchOutcome,
  EnqueueOptions,
  MessageInfo,
  MessageSnapshot,
  MessageState,
  SettleOutcome,
} from "./message.js";
export type {
  CallOptions,
  Enqueued,
  Queue,
  QueueOptions,
  StartedBatch,
  Target,
  Task,
  TaskOptions,
  WaitOptions,
} from "./queue.js";
export type { RetryPolicy } from "./retry-policy.js";
export type { Schedule, ScheduleOptions, ScheduleTiming } from "./schedule.js";
export type { MessageStatus, Selection } from "./selection.js";
export type { QueueStats } from "./stats.js";
export type { Tracer } from "./tracer.js";
export type { HandlerOptions } from "./consumer.js";
export { Worker, type WorkerOptions, type WorkerState, type WorkerStatus } from "./worker.js";
