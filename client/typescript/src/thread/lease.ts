import { sharedNow } from "../async.js";
import type { ClaimedMessage, RenewResponse } from "../gen/queuebox/v1/worker_service_pb.js";
import { isSuspect } from "../isolation.js";
import { describeMessage, type Failure } from "../message.js";
import { maxTurnWaitMs, newTurns, type Turn } from "../prefetch.js";
import { applyPolicy, type RetryPolicy } from "../retry-policy.js";
import type { ClaimParams, Settlement } from "./protocol.js";

/**
 * Limits one renewal or settlement request. A shorter limit would discard the successes of a slow
 * database, and pings detect a dead connection.
 */
export const callTimeoutMs = 10_000;

/** The state and schedule of one claim. Times are values of performance.now(). */
export class Lease {
  readonly queue: string;
  readonly messageId: string;
  readonly claimToken: string;
  readonly attempt: number;
  /** Identifies the message in a log line. */
  readonly description: string;
  readonly suspect: boolean;
  readonly turn: Turn | undefined;
  /** True for a suspect that outwaits a blocked event loop, as long as no other suspect runs. */
  patient = false;
  timeoutMs: number;
  /** Only a held lease is renewed (K4). */
  state: "held" | "settling" | "ended" = "held";
  /**
   * True if a client transaction may hold the row lock. Requests for the lease can then wait, so they
   * join no batch. The lock also protects the claim, so only the server can declare it lost.
   */
  transactional = false;
  /** When the handler started, if it has. */
  startedAt: number | undefined;
  retry: RetryPolicy | undefined;
  /** True once the handler has been asked to stop. */
  signalled = false;
  /** The sequence number of the latest checkpoint or progress. */
  sequence = 0n;
  /** The settlement that a timeout or shutdown selected. It replaces the handler's outcome. */
  forced: Settlement | undefined;
  durationMs: number;
  /** The local deadline, at which the claim counts as lost (K2). */
  deadline: number;
  /** Until this time the lease is certainly valid. Before the start, `deadline` can be later. */
  validUntil: number;
  /** True while a handler waits for a renewal. */
  confirming = false;
  /** When the next renewal is due, or Infinity while one is in flight. */
  renewAt = Infinity;
  /** From this time, the lease joins the renewals of other leases. */
  batchFrom = Infinity;
  timeoutAt: number;
  /** When a message with a Turn is released, unless its handler has started. */
  turnEndsAt: number;
  shutdownSignalAt = Infinity;
  shutdownReleaseAt = Infinity;

  constructor(
    readonly key: number,
    claimed: ClaimedMessage,
    params: ClaimParams,
    sentAt: number,
    prefetchTurn?: Turn,
  ) {
    const now = performance.now();
    const remainingMs = Number(claimed.leaseRemainingMs);
    this.queue = params.queue;
    this.messageId = claimed.message!.messageId;
    this.claimToken = claimed.claimToken;
    this.attempt = claimed.message!.attempt;
    this.description = describeMessage(this.queue, this.messageId, claimed.message!.attributes);

    this.suspect = params.isolating === true && isSuspect({ info: claimed.message! });
    this.turn = prefetchTurn ?? (this.suspect ? newTurns(1)[0] : undefined);

    this.timeoutMs = params.timeoutMs;
    this.timeoutAt = prefetchTurn ? Infinity : now + params.timeoutMs;
    this.turnEndsAt = this.turn ? now + maxTurnWaitMs : Infinity;

    this.durationMs = params.leaseMs || remainingMs;
    this.deadline = now + this.durationMs;
    this.validUntil = sentAt + remainingMs;

    // The first renewal is early, because the server signals only the claims renewed on a stream.
    // The interval counts from the request, so after a long poll it has already passed.
    const delayMs = Math.max(sentAt + remainingMs / 3 - now, Math.min(remainingMs / 3, 100));
    this.#renewAfter(now, Math.min(delayMs, 1000, (this.validUntil - now) / 2));
  }

  /** The last sharedNow() at which a fifth of the lease is certainly left. */
  get startBy(): number {
    return sharedNow() - performance.now() + this.validUntil - this.durationMs / 5;
  }

  /** Whether the lease can be renewed in one request with others. */
  get batchable(): boolean {
    return this.state === "held" && !this.transactional;
  }

  /** The earliest time at which the lease needs attention. */
  get dueAt(): number {
    if (this.state !== "held" || this.forced) return Infinity;
    const limit = Math.min(this.timeoutAt, this.shutdownSignalAt, this.shutdownReleaseAt);
    return Math.min(
      limit,
      this.turnEndsAt,
      this.renewAt,
      this.transactional ? Infinity : this.deadline,
    );
  }

  /** Returns the settlement of a timeout or a rollback, which only this thread reports (K21). */
  failed(failure: Failure): Failure {
    return this.signalled ? failure : applyPolicy(this.retry, this.attempt, failure);
  }

  renewed(sentAt: number, response: RenewResponse): void {
    const remainingMs = Number(response.leaseRemainingMs);
    this.deadline = this.validUntil = sentAt + remainingMs;
    if (!response.leaseCapped) this.durationMs = remainingMs;
    this.#renewAfter(sentAt, this.durationMs / 3);
  }

  /** Schedules a renewal after a failure or an interruption. */
  renewSoon(withinMs = 1000): void {
    this.#renewAfter(performance.now(), Math.min(this.durationMs / 20, withinMs));
  }

  #renewAfter(start: number, delayMs: number): void {
    this.renewAt = start + delayMs * (1 - Math.random() / 10);
    this.batchFrom = start + delayMs / 2;
  }
}
