import { randomUUID } from "node:crypto";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { backoff, sleep } from "../async.js";
import { maxPollMs, type Connection } from "../connection.js";
import type { Status } from "../errors.js";
import {
  EmptyReason,
  WorkerService,
  type ClaimedMessage,
  type ClaimResponse,
} from "../gen/queuebox/v1/worker_service_pb.js";
import { toInt64 } from "../message.js";
import type { Lease } from "./lease.js";
import type { Outbox } from "./outbox.js";
import type { ClaimParams, Delivery } from "./protocol.js";

const replayTimeoutMs = 5000;
const minPollMs = 250;

/** One request for messages, which is served by as many long polls as it takes. */
export class Claimer {
  /** When the latest poll was sent. */
  sentAt = 0;
  readonly #controller = new AbortController();
  readonly #deadline: number;
  #probing: boolean;

  constructor(
    readonly connection: Connection,
    readonly outbox: Outbox,
    readonly workerId: string,
    readonly request: number,
    readonly params: ClaimParams,
  ) {
    this.#deadline = performance.now() + params.waitMs;
    this.#probing = params.probe ?? false;
  }

  abort(): void {
    this.#controller.abort();
  }

  /** Polls until a message arrives, the wait ends or the request is aborted. */
  async claim(): Promise<ClaimedMessage[]> {
    const { signal } = this.#controller;
    for (let early = 0; !signal.aborted;) {
      const { messages, emptyReason } = await this.#poll();
      if (this.#probing) this.#report(undefined);
      if (emptyReason === EmptyReason.DRAINING) this.connection.rotate();
      if (emptyReason === EmptyReason.QUEUE_UNKNOWN && !signal.aborted) {
        const advice = "check the name, or enqueue a message to create it";
        this.outbox.warn(`queue "${this.params.queue}" does not exist`, advice);
      }

      if (messages.length > 0 || this.#remainingMs === 0) return messages;
      if (performance.now() - this.sentAt >= minPollMs) early = 0;
      else await sleep(Math.min(backoff(early++, 1000), this.#remainingMs), signal);
    }
    return [];
  }

  get #remainingMs(): number {
    return Math.max(this.#deadline - performance.now(), 0);
  }

  #report(problem: Status | undefined): void {
    this.#probing = problem !== undefined;
    this.outbox.emit({ type: "health", request: this.request, problem });
    if (problem) this.outbox.warn("claim failed; retrying", problem.message);
  }

  /** Sends one request. Its retries have the same claim id, so they recover a lost response. */
  async #poll(): Promise<ClaimResponse> {
    const { connection, workerId, params } = this;
    const { signal } = this.#controller;
    const { claim } = WorkerService.method;
    const request = {
      ...params,
      leaseMs: toInt64(params.leaseMs),
      workerId,
      claimId: randomUUID(),
    };

    const next = () => {
      this.sentAt = performance.now();
      const waitMs = this.#probing || signal.aborted ? 0 : Math.min(this.#remainingMs, maxPollMs);
      return { ...request, waitMs: toInt64(waitMs) };
    };

    try {
      return await connection.call(claim, next, {
        // A worker outlasts an outage, even if its claim has a short wait.
        timeoutMs: params.prefetching ? Infinity : this.#remainingMs + connection.config.timeoutMs,
        signal,
        onRetry: (problem) => this.#report(problem),
      });
    } catch (error) {
      if (!signal.aborted) throw error;
      // A response may have been in transit. Replay it, so that its messages can be released.
      return connection.callOnce(claim, next(), replayTimeoutMs);
    }
  }
}

export function toDelivery(claimed: ClaimedMessage, { key, startBy, turn }: Lease): Delivery {
  const message = claimed.message!;
  const { payload, checkpoint, batchOutcome } = message;

  const info = {
    id: message.messageId,
    queue: message.queue,
    attempt: message.attempt,
    maxAttempts: message.maxAttempts,
    idempotencyKey: message.idempotencyKey,
    orderingKey: message.orderingKey,
    groupKey: message.groupKey,
    batchKey: message.batchKey,
    batchQueue: message.batchQueue,
    afterBatch: message.afterBatch,
    batchOutcome: {
      completed: Number(batchOutcome?.completedCount ?? 0),
      dead: Number(batchOutcome?.deadCount ?? 0),
      cancelled: Number(batchOutcome?.cancelledCount ?? 0),
    },
    priority: message.priority,
    contentType: message.contentType,
    attributes: message.attributes,
    metadata: message.metadata,
    createTime: new Date(timestampMs(message.createTime!)),
    lastError: message.lastError,
  };
  return { key, token: claimed.claimToken, info, payload, checkpoint, startBy, turn };
}
