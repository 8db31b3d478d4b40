import { randomUUID } from "node:crypto";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { backoff, sleep } from "../async.js";
import { maxPollMs, type Connection } from "../connection.js";
import { EmptyReason, WorkerService, type ClaimedMessage, type ClaimResponse } from "../gen/queuebox/v1/worker_service_pb.js";
import { toInt64 } from "../message.js";
import type { Lease } from "./lease.js";
import type { Outbox } from "./outbox.js";
import type { ClaimParams, Delivery } from "./protocol.js";

const replayTimeoutMs = 5000;
const minPollMs = 250;

/** The server reports an unknown queue only at the end of a poll, so the first poll is short. */
const firstPollMs = 1000;

/** Claims messages with long polls. */
export class Claimer {
  readonly #polledQueues = new Set<string>();

  constructor(
    readonly connection: Connection,
    readonly outbox: Outbox,
    readonly workerId: string,
    readonly timeoutMs: number,
  ) {}

  /** Polls until a message arrives, the wait ends or the signal is aborted. */
  async claim(params: ClaimParams, signal: AbortSignal, onSend: () => void): Promise<ClaimedMessage[]> {
    const deadline = performance.now() + params.waitMs;
    const remaining = () => Math.max(deadline - performance.now(), 0);
    for (let early = 0; !signal.aborted;) {
      const start = performance.now();
      const { messages, emptyReason } = await this.#poll(params, remaining, signal, onSend);
      this.#polledQueues.add(params.queue);
      if (emptyReason === EmptyReason.DRAINING) this.connection.rotate();
      if (emptyReason === EmptyReason.QUEUE_UNKNOWN && !signal.aborted) {
        this.outbox.warn(
          `queue "${params.queue}" does not exist`,
          "check the name, or enqueue a message to create it",
        );
      }
      if (messages.length > 0 || remaining() === 0) return messages;
      if (performance.now() - start >= minPollMs) early = 0;
      else await sleep(Math.min(backoff(early++, 1000), remaining()), signal);
    }
    return [];
  }

  /** Sends one request. Its retries have the same claim id, so they recover a lost response (K6). */
  async #poll(
    { queue, maxMessages, leaseMs }: ClaimParams,
    remaining: () => number,
    signal: AbortSignal,
    onSend: () => void,
  ): Promise<ClaimResponse> {
    const method = WorkerService.method.claim;
    const request = {
      queue,
      maxMessages,
      leaseMs: toInt64(leaseMs),
      workerId: this.workerId,
      claimId: randomUUID(),
    };
    const pollMs = this.#polledQueues.has(queue) ? maxPollMs : firstPollMs;
    try {
      return await this.connection.call(
        method,
        () => {
          onSend();
          return { ...request, waitMs: toInt64(Math.min(remaining(), pollMs)) };
        },
        {
          idempotent: true,
          timeoutMs: remaining() + this.timeoutMs,
          signal,
          onRetry: ({ message }) => this.outbox.warn("claim failed; retrying", message),
        },
      );
    } catch (error) {
      if (!signal.aborted) throw error;
      // A response may have been in transit. Replay it, so that its messages can be released.
      return this.connection.callOnce(method, request, replayTimeoutMs);
    }
  }
}

export function toDelivery(claimed: ClaimedMessage, { key, startBy }: Lease): Delivery {
  const message = claimed.message!;
  const info = {
    id: message.messageId,
    queue: message.queue,
    attempt: message.attempt,
    maxAttempts: message.maxAttempts,
    idempotencyKey: message.idempotencyKey,
    orderingKey: message.orderingKey,
    priority: message.priority,
    contentType: message.contentType,
    attributes: message.attributes,
    metadata: message.metadata,
    createTime: new Date(timestampMs(message.createTime!)),
    lastError: message.lastError,
  };
  return { key, token: claimed.claimToken, info, payload: message.payload, startBy };
}
