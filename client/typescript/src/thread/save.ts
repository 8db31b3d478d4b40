import { backoff, sleep } from "../async.js";
import type { Connection } from "../connection.js";
import { statusOf, type Status } from "../errors.js";
import { WorkerService, type RenewResponse } from "../gen/queuebox/v1/worker_service_pb.js";
import type { Saved } from "../message.js";
import { isTemporary } from "../status.js";
import { callTimeoutMs, type Lease } from "./lease.js";
import type { Outbox } from "./outbox.js";

/**
 * Stores a checkpoint or progress, and retries temporary failures. It returns undefined if the
 * lease is no longer held. Retries share a sequence number, so a late one undoes no newer save.
 */
export async function save(
  connection: Connection,
  outbox: Outbox,
  lease: Lease,
  checkpointSequence: bigint,
  { checkpoint, progress }: Saved,
): Promise<RenewResponse | Status | undefined> {
  const { queue, messageId, claimToken } = lease;
  const request = { queue, messageId, claimToken, checkpoint, checkpointSequence, progress };

  for (let failures = 0; lease.state === "held"; failures++) {
    try {
      return await connection.callOnce(WorkerService.method.renew, request, callTimeoutMs);
    } catch (error) {
      const status = statusOf(error);
      if (!isTemporary(status) && status.code !== "UNAUTHENTICATED") return status;

      outbox.warn("saving a checkpoint or progress failed; retrying", status.message);
      const pauseMs = backoff(failures, Math.min(lease.durationMs / 10, 2000));
      await sleep(Math.max(pauseMs, status.retryDelayMs ?? 0));
    }
  }
  return undefined;
}
