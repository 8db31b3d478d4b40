import { toBinary, type MessageInitShape } from "@bufbuild/protobuf";
import { backoff } from "../async.js";
import type { Connection } from "../connection.js";
import { claimLost, statusOf, type Status } from "../errors.js";
import { EnqueueRequestSchema } from "../gen/queuebox/v1/producer_service_pb.js";
import * as pb from "../gen/queuebox/v1/worker_service_pb.js";
import { toInt64, type SettleOutcome } from "../message.js";
import { endsClaim, fromItem, isTemporary } from "../status.js";
import { callTimeoutMs, type Lease } from "./lease.js";
import type { Outbox } from "./outbox.js";
import type { Settlement } from "./protocol.js";

/** The limit for both the items and the follow-ups of a request. */
const maxCount = 1000;
const maxBytes = 2 << 20;

/** After this time, a request no longer delays the next one. It may be waiting for a row lock. */
const slowRequestMs = 200;

/** Without a last error, a failed message would look as if it had crashed its worker (K19). */
const noErrorText = "failed without an error text";

interface Pending {
  lease: Lease;
  settlement: Settlement;
  failures: number;
  /** True if an earlier attempt may have been applied. */
  outcomeUnknown: boolean;
}

/** Sends settlements. Those that arrive during a request form the next batch. */
export class Settler {
  #pending: Pending[] = [];
  #flushing = false;

  constructor(
    readonly connection: Connection,
    readonly outbox: Outbox,
    readonly report: (lease: Lease, result: SettleOutcome | Status) => void,
  ) {}

  /** Retries the settlement until the server responds or the lease expires, then reports once. */
  add(lease: Lease, settlement: Settlement): void {
    this.#enqueue([{ lease, settlement, failures: 0, outcomeUnknown: false }]);
  }

  #enqueue(items: Pending[]): void {
    for (const item of items) {
      if (item.lease.transactional) void this.#send([item]);
      else this.#pending.push(item);
    }

    if (this.#flushing) return;
    this.#flushing = true;
    setImmediate(() => void this.#flush());
  }

  async #flush(): Promise<void> {
    while (this.#pending.length > 0) {
      let timer: NodeJS.Timeout | undefined;
      const slow = new Promise((resolve) => (timer = setTimeout(resolve, slowRequestMs)));
      await Promise.race([this.#send(this.#takeBatch()), slow]);
      clearTimeout(timer);
    }
    this.#flushing = false;
  }

  #takeBatch(): Pending[] {
    let bytes = 0;
    let followUps = 0;
    const end = this.#pending.findIndex(({ settlement }, i) => {
      if (settlement.type === "complete") {
        followUps += settlement.followUps.length;
        bytes += settlement.result?.length ?? 0;
        for (const request of settlement.followUps)
          bytes += toBinary(EnqueueRequestSchema, request).length;
      }
      const overLimit = i === maxCount || followUps > maxCount || bytes > maxBytes;
      return i > 0 && overLimit;
    });
    return this.#pending.splice(0, end < 0 ? maxCount : end);
  }

  async #send(candidates: Pending[]): Promise<void> {
    const now = performance.now();
    const batch: Pending[] = [];
    for (const item of candidates) {
      if (item.lease.state === "settling" && item.lease.deadline > now) batch.push(item);
      else this.report(item.lease, item.outcomeUnknown ? unconfirmed : unsent);
    }
    if (batch.length === 0) return;

    try {
      const method = pb.WorkerService.method.batchSettle;
      const request = { items: batch.map(toItem) };
      const { results } = await this.connection.callOnce(method, request, callTimeoutMs);
      this.#resolve(batch, (i) => toResult(results[i]));
    } catch (error) {
      const status = statusOf(error);
      if (batch.length === 1 || shouldRetry(status)) return this.#resolve(batch, () => status);

      // One item may have caused the rejection. Splitting the batch lets the others succeed.
      const half = batch.length >> 1;
      await Promise.all([this.#send(batch.slice(0, half)), this.#send(batch.slice(half))]);
    }
  }

  /** Reports the final results of a batch, and retries the remaining items together. */
  #resolve(batch: Pending[], resultAt: (index: number) => SettleOutcome | Status): void {
    const retries: Pending[] = [];
    let delayMs = Infinity;
    for (const [i, item] of batch.entries()) {
      const result = resultAt(i);
      if (typeof result === "string" || endsClaim(result)) {
        this.report(item.lease, result);
      } else if (shouldRetry(result)) {
        this.outbox.warn("settlement failed; retrying", result.message);
        item.outcomeUnknown ||= result.outcomeUnknown ?? false;
        const pauseMs = backoff(item.failures++, Math.min(item.lease.durationMs / 10, 2000));
        delayMs = Math.min(delayMs, Math.max(pauseMs, result.retryDelayMs ?? 0));
        retries.push(item);
      } else {
        // Repeating an applied settlement succeeds (S5), unless the permission was withdrawn.
        const outcomeUnknown = item.outcomeUnknown && result.code === "PERMISSION_DENIED";
        this.report(item.lease, { ...result, outcomeUnknown });
      }
    }

    if (retries.length > 0) setTimeout(() => this.#enqueue(retries), delayMs);
  }
}

const unsent = claimLost("the lease expired before the server accepted the settlement");
const unconfirmed: Status = {
  code: "UNAVAILABLE",
  outcomeUnknown: true,
  message: "the server did not confirm the settlement, which may have been applied",
};

function shouldRetry(status: Status): boolean {
  return status.outcomeUnknown || isTemporary(status) || status.code === "UNAUTHENTICATED";
}

function toResult(result: pb.SettleResult | undefined): SettleOutcome | Status {
  if (result?.error) return fromItem(result.error);
  return (result?.outcome && (pb.SettleOutcome[result.outcome] as SettleOutcome)) || unconfirmed;
}

function toItem({ lease, settlement: s }: Pending): MessageInitShape<typeof pb.SettleItemSchema> {
  const { queue, messageId, claimToken } = lease;
  const value = { queue, messageId, claimToken, ...s };
  switch (s.type) {
    case "complete":
      return { action: { case: "complete", value } };
    case "dead-letter":
      return { action: { case: "deadLetter", value: { ...value, error: s.error || noErrorText } } };
    case "retry": {
      const retry = { ...value, error: s.error || noErrorText, delayMs: toInt64(s.delayMs) };
      return { action: { case: "retry", value: retry } };
    }
    case "release":
      return { action: { case: "release", value: { ...value, delayMs: toInt64(s.delayMs) } } };
  }
}
