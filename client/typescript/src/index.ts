export type { Claim, ClaimOptions } from "./claim.js";
export { Client, type ClientOptions } from "./client.js";
export { bytes, json, type Codec } from "./codec.js";
export {
  Cancellation,
  MessageFailedError,
  QueueBoxError,
  type CancellationCause,
  type ErrorCode,
} from "./errors.js";
export { Reject, RetryAfter, Snooze, type Handler, type Middleware } from "./handler.js";
export type { Job } from "./job.js";
export type { Logger } from "./logger.js";
export type {
  EnqueueOptions,
  MessageInfo,
  MessageState,
  MessageStatus,
  SettleOutcome,
} from "./message.js";
export type { CallOptions, Enqueued, Queue, QueueOptions, Target, WaitOptions } from "./queue.js";
export type { Tracer } from "./tracer.js";
export { Worker, type HandlerOptions, type WorkerOptions } from "./worker.js";
