import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { deferred, sharedNow } from "./async.js";
import type { Context } from "./config.js";
import {
  Cancellation,
  errorReport,
  statusOf,
  QueueBoxError,
  type CancellationCause,
  type Status,
} from "./errors.js";
import {
  describeMessage,
  toRequest,
  type Completion,
  type Failure,
  type MessageInfo,
  type Saved,
  type SettleOutcome,
} from "./message.js";
import { deadLetter } from "./outcomes.js";
import { takeTurn, type Turn } from "./prefetch.js";
import { guardedController } from "./signal.js";
import type { Command, Delivery, LeaseCommand, LeaseEvent } from "./thread/protocol.js";

const alreadySettled: Status = {
  code: "FAILED_PRECONDITION",
  reason: "CLAIM_SETTLED",
  message: "the claim is already settled or being settled; settle each claim once",
};

/** The reasons for which the server would refuse a completion on every attempt. */
const permanent =
  /^(INVALID_ARGUMENT|PAYLOAD_TOO_LARGE|IDEMPOTENCY_KEY_REUSED|PERMISSION_DENIED|QUEUE_NOT_FOUND|BATCH_NOT_FOUND|BATCH_CLOSED)$/;

/** A completion whose follow-ups have no room is repeated once a second, this many times. */
const roomRetries = 30;

/** Selects the settlement that follows one that the server has refused. */
function replacement(action: Completion | Failure, status: Status): Completion | Failure {
  const { message: error, reason = "", metadata } = status;
  if (action.type !== "complete" || !permanent.test(reason)) return { type: "retry", error };

  const { result, followUps } = action;
  // If gRPC refuses the whole request as too large, only another try shows which part was.
  if (result && reason === "PAYLOAD_TOO_LARGE" && !metadata?.field?.includes("follow_ups")) {
    return { type: "complete", resultError: error, followUps };
  }
  return followUps.length > 0 ? deadLetter("invalid_follow_up", error) : { type: "retry", error };
}

/** The application thread's view of a claim. The lease thread holds the matching Lease. */
export class Handle {
  readonly info: MessageInfo;
  readonly payload: Uint8Array;
  /** The checkpoint that was delivered with the claim. */
  readonly checkpoint: Uint8Array;
  /** The first cause of cancellation. */
  cause: CancellationCause | undefined;
  /** Called at the first cancellation. */
  onCancel: (() => void) | undefined;
  readonly key: number;
  readonly #token: string;
  readonly #turn: Turn | undefined;
  readonly #ended = deferred();
  #startBy: number;
  #onEvent = () => {};
  #transactional = false;
  /** True if the server has confirmed the commit of a client transaction. */
  #committed = false;
  #controller: AbortController | undefined;
  /** Why the application can no longer settle the claim. */
  #closed: Status | undefined;
  #onSettled: ((result: SettleOutcome | Status) => void) | undefined;
  #onSaved: ((error?: Status) => void) | undefined;

  constructor(
    readonly client: Context,
    readonly thread: { post(command: Command): void; poll(): void },
    delivery: Delivery,
  ) {
    this.key = delivery.key;
    this.#startBy = delivery.startBy;
    this.info = delivery.info;
    this.payload = delivery.payload;
    this.checkpoint = delivery.checkpoint;
    this.#token = delivery.token;
    this.#turn = delivery.turn;
  }

  get token(): string {
    return this.#token;
  }

  /** Resolves when the lease thread has finished all work on the claim. */
  get ended(): Promise<void> {
    return this.#ended.promise;
  }

  /** Created on first use, because an AbortSignal costs more than a short handler. */
  get signal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = guardedController((error) =>
        this.warn(`an abort listener failed: ${errorReport(error)}`),
      );
      if (this.cause) this.#controller.abort(new Cancellation(this.cause));
    }
    return this.#controller.signal;
  }

  get held(): boolean {
    return !this.#closed && !this.#onSettled;
  }

  /** True if the claim is held, but too little of its lease is certainly left to start work. */
  get uncertain(): boolean {
    return this.held && sharedNow() > this.#startBy;
  }

  /** Requests a renewal and waits for the next event. Check `uncertain` again afterwards. */
  confirm(): Promise<void> {
    this.post({ type: "confirm" });
    return new Promise((resolve) => (this.#onEvent = resolve));
  }

  /** Waits until a handler can start. It returns false if the claim has ended. */
  async ready(): Promise<boolean> {
    for (this.thread.poll(); this.uncertain; this.thread.poll()) {
      await this.confirm();
      // One response confirms many claims, and the handler of an earlier one may block.
      await nextTurn();
    }
    return this.held;
  }

  /** Returns false if the message has a Turn, and has been cancelled or released meanwhile. */
  takeTurn(): boolean {
    return !this.#turn || (takeTurn(this.#turn) && !this.cause);
  }

  checkHeld(): void {
    if (!this.held) throw new QueueBoxError(this.#closed ?? alreadySettled);
  }

  checkUnsettled(): void {
    if (this.#onSettled || this.#closed === alreadySettled) throw new QueueBoxError(alreadySettled);
  }

  cancel(cause: CancellationCause): void {
    if (!this.cause) this.onCancel?.();
    this.cause ??= cause;
    this.#controller?.abort(new Cancellation(this.cause));
  }

  beginTransaction(): void {
    if (!this.held) return;
    this.#transactional = true;
    this.post({ type: "transaction" });
  }

  /** Resolves when the server has stored the values. Calls must not overlap. */
  async save(saved: Saved): Promise<void> {
    this.thread.poll();
    this.checkHeld();
    this.post({ type: "save", ...saved });
    const error = await new Promise<Status | undefined>((resolve) => (this.#onSaved = resolve));
    if (error) throw new QueueBoxError(error);
  }

  settle(action: Completion | Failure): Promise<SettleOutcome> {
    const { tracer } = this.client;
    return tracer.settle(action.type, this.info, async () => {
      if (this.#committed) return "COMPLETED";
      this.checkHeld();

      if (action.type === "complete") for (const followUp of action.followUps) followUp.declare();
      this.post(
        action.type === "complete"
          ? { ...action, followUps: action.followUps.map((message) => toRequest(message, tracer)) }
          : action,
      );

      const result = await new Promise<SettleOutcome | Status>(
        (resolve) => (this.#onSettled = resolve),
      );
      if (typeof result === "string") return result;
      throw new QueueBoxError(result);
    });
  }

  /** Ends the claim and logs any failure. A rejected settlement is replaced with another. */
  async finish(action: Completion | Failure, fallback = true): Promise<void> {
    try {
      if (this.held) this.#reportLoss(action);
      if (this.held) await this.#settleWhenRoom(action);
    } catch (thrown) {
      const status = statusOf(thrown);
      this.warn(`${action.type} failed: ${status.message}`);
      const next = replacement(action, status);
      if (fallback) await this.finish(next, next.type === "complete");
      else this.post({ type: "abandon" });
    }
    await this.ended;
  }

  /** Logs a result or follow-up that cannot be stored, without the error, which can quote it. */
  #reportLoss(action: Completion | Failure): void {
    if (action.type === "complete" && action.resultError) {
      this.warn("the result cannot be stored; completing the message with the reason as its error");
    } else if (action.type === "dead-letter" && action.reasonCode === "invalid_follow_up") {
      this.warn("a follow-up cannot be stored; dead-lettering the message", "error");
    }
  }

  /** Repeats a refused completion. The lease is renewed between the tries. */
  async #settleWhenRoom(action: Completion | Failure): Promise<void> {
    for (let retries = 0; this.held; retries++) {
      try {
        await this.settle(action);
        return;
      } catch (thrown) {
        const { message, reason } = statusOf(thrown);
        const noRoom = reason === "QUEUE_FULL" || reason === "QUEUE_LIMIT";
        if (!noRoom || retries === roomRetries) throw thrown;
        if (retries === 0) this.warn(`waiting for room for follow-ups: ${message}`);
        await sleep(1000);
      }
    }
  }

  post(command: LeaseCommand): void {
    this.thread.post({ key: this.key, ...command });
  }

  receive(event: LeaseEvent): void {
    this.#onEvent();
    if (event.type === "confirmed") {
      this.#startBy = event.startBy;
      return;
    }

    if (event.type === "saved") return this.#onSaved?.(event.error);
    if (event.type === "signal") {
      this.#closed ??= event.status;
      if (this.#closed) this.#onSaved?.(this.#closed);
      this.cancel(event.cause);
      return;
    }

    // A settlement that raced with a timeout was discarded, so its caller gets the timeout's error.
    this.#onSettled?.(this.#closed ?? event.result);
    this.#onSettled = undefined;
    // The lease thread stops retrying a save when a settlement begins, even one that is rejected.
    if (event.type === "rejected") return this.#onSaved?.(alreadySettled);

    this.#committed = this.#transactional && event.result === "COMPLETED";
    this.#closed ??= typeof event.result === "string" ? alreadySettled : event.result;
    if (typeof event.result !== "string" && event.result.reason !== "CLAIM_SETTLED")
      this.cancel("lost");
    this.#onSaved?.(this.#closed);
    this.#ended.resolve();
  }

  warn(text: string, level: "warn" | "error" = "warn"): void {
    const { queue, id, attributes, attempt } = this.info;
    this.client.log(
      level,
      `${describeMessage(queue, id, attributes)}, attempt ${attempt}: ${text}`,
    );
  }
}
