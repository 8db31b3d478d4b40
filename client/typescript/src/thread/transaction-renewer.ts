import type { Connection } from "../connection.js";
import { statusOf, type Status } from "../errors.js";
import { WorkerService, type RenewResponse } from "../gen/queuebox/v1/worker_service_pb.js";
import type { Lease } from "./lease.js";

const lockWaitMs = 1000;

/**
 * Renews the leases that client transactions may have locked, in case a transaction rolls back.
 * Requests are sent one at a time, because each can wait for a row lock while it occupies one of the
 * server's database connections.
 */
export class TransactionRenewer {
  readonly #due = new Set<Lease>();

  constructor(
    readonly connection: Connection,
    readonly report: (lease: Lease, sentAt: number, result: RenewResponse | Status) => void,
  ) {}

  renew(lease: Lease): void {
    const idle = this.#due.size === 0;
    this.#due.add(lease);
    if (idle) void this.#drain();
  }

  async #drain(): Promise<void> {
    for (const lease of this.#due) {
      if (lease.state === "held") {
        const { queue, messageId, claimToken } = lease;
        const sentAt = performance.now();
        // Unlike a request timeout, an abort does not make the connection fail over.
        const signal = AbortSignal.timeout(lockWaitMs);
        const result = await this.connection
          .callOnce(
            WorkerService.method.renew,
            { queue, messageId, claimToken },
            2 * lockWaitMs,
            signal,
          )
          .catch(statusOf);
        this.report(lease, sentAt, result);
      }
      this.#due.delete(lease);
    }
  }
}
