import { backoff, sleep } from "./async.js";
import type { Client } from "./client.js";
import { maxPollMs } from "./connection.js";
import { MessageFailedError, QueueBoxError } from "./errors.js";
import { DeadReason, MessageState } from "./gen/queuebox/v1/message_pb.js";
import { ProducerService } from "./gen/queuebox/v1/producer_service_pb.js";
import { toInt64 } from "./message.js";
import type { WaitOptions } from "./queue.js";

/** The time allowed for the last response to arrive after the wait has ended. */
const responseMarginMs = 2000;

/** Polls until the message is finished, and returns its encoded result. */
export async function waitForResult(
  client: Client,
  queue: string,
  target: { messageId?: string; idempotencyKey?: string },
  { timeoutMs = Infinity, signal }: WaitOptions,
): Promise<Uint8Array> {
  const deadline = performance.now() + timeoutMs;
  const remaining = () => Math.max(deadline - performance.now(), 0);
  let warned = false;
  for (;;) {
    const { messageId, finished, state, result, deadReason, reasonCode, lastError } =
      await client.connection.call(
        ProducerService.method.waitMessage,
        () => ({ queue, ...target, waitMs: toInt64(Math.min(remaining(), maxPollMs)) }),
        {
          idempotent: true,
          timeoutMs: remaining() + responseMarginMs,
          signal,
          onRetry({ message }) {
            if (!warned)
              client.log(
                "warn",
                `waiting for a result in queue "${queue}" failed; retrying: ${message}`,
              );
            warned = true;
          },
        },
      );
    if (state === MessageState.COMPLETED) return result;
    if (state === MessageState.DEAD) {
      throw new MessageFailedError(
        messageId,
        "DEAD",
        DeadReason[deadReason],
        reasonCode,
        lastError,
      );
    }
    if (finished) throw new MessageFailedError(messageId, "CANCELLED", "", "", "");
    // If the message is deleted, its idempotency key can refer to a new message.
    target = { messageId };
    // A draining server responds without waiting.
    await sleep(Math.min(backoff(1), remaining()), signal);
    if (remaining() === 0) {
      throw new QueueBoxError({
        code: "DEADLINE_EXCEEDED",
        message: `message ${messageId} is still ${MessageState[state]} after ${timeoutMs} ms; wait longer, or check that a worker serves queue "${queue}"`,
      });
    }
  }
}
