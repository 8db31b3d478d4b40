import { backoff } from "./async.js";
import type { Connection, RetryOptions } from "./connection.js";
import { statusOf } from "./errors.js";
import {
  ProducerService,
  type DeclareQueueResponse,
} from "./gen/queuebox/v1/producer_service_pb.js";
import type { Log } from "./logger.js";
import { toInt64 } from "./message.js";
import { isTemporary } from "./status.js";
import * as v from "./validate.js";

/** The settings that an application expects of a queue. An absent setting is not declared. */
export interface QueueSettings {
  /** The default number of attempts per message, or 0 for no limit. */
  maxAttempts?: number;
  /** The delay after the first attempt. */
  minBackoffMs?: number;
  maxBackoffMs?: number;
  /** The factor by which the delay grows with each attempt, from 1 to 10. */
  multiplier?: number;
  /** The largest fraction by which a delay is randomly shortened, from 0 to 1. */
  jitter?: number;
  defaultLeaseMs?: number;
  /** The limit on claimed messages across all workers, or 0 for none. */
  maxInFlight?: number;
  /** The limit on the claim rate across all workers, or 0 for none. */
  maxClaimsPerSecond?: number;
  /** The limit on claimed messages in each group, up to 10,000, or 0 for none. */
  maxInFlightPerGroup?: number;
  /** The limit on the claim rate of each group, or 0 for none. */
  maxClaimsPerSecondPerGroup?: number;
  /** Whether a dead message blocks later messages with its ordering key. */
  blockOnDead?: boolean;
}

export interface Declaration {
  /** True if the call created the queue or changed its declaration. */
  applied: boolean;
  /** The declared settings that the queue does not have. `field` is in snake case. */
  differences: { field: string; declared: string; stored: string }[];
}

export function checkSettings(settings: QueueSettings): void {
  const number = v.rule("a finite number", Number.isFinite);
  v.checkOptions(settings, {
    maxAttempts: v.integer(0),
    minBackoffMs: v.milliseconds(0),
    maxBackoffMs: v.milliseconds(0),
    multiplier: number,
    jitter: number,
    defaultLeaseMs: v.milliseconds(0),
    maxInFlight: v.integer(0),
    maxClaimsPerSecond: number,
    maxInFlightPerGroup: v.integer(0),
    maxClaimsPerSecondPerGroup: number,
    blockOnDead: v.boolean,
  });
}

interface Caller {
  connection: Connection;
  log: Log;
}

type Request = QueueSettings & { deferToWorkers?: boolean };

/** @internal */
export async function declareQueue(
  { connection, log }: Caller,
  queue: string,
  settings: Request,
  options: RetryOptions,
): Promise<Declaration> {
  const request = toRequest(queue, settings);
  return report(log, queue, await connection.call(method, () => request, options));
}

/** Bounds how long one try can delay the client's close, or the exit of the process. */
const tryMs = 2000;

/** @internal Declares the settings of the queues that a producer enqueues to. */
export class BackgroundDeclarations {
  readonly #started = new Set<string>();
  readonly #tries = new Set<Promise<void>>();
  #closed = false;

  constructor(readonly caller: Caller) {}

  /** Starts a declaration, unless the same one was started before. */
  start(queue: string, settings: QueueSettings): void {
    const key = JSON.stringify([queue, settings]);
    if (this.#started.has(key)) return;
    this.#started.add(key);
    this.#schedule(queue, { ...settings, deferToWorkers: true }, 0);
  }

  /** Stops retrying, and returns the tries in progress. They never reject. */
  close(): Promise<void>[] {
    this.#closed = true;
    return [...this.#tries];
  }

  #schedule(queue: string, settings: Request, failures: number): void {
    if (this.#closed) return;
    const running = this.#try(queue, settings, failures).finally(() => this.#tries.delete(running));
    this.#tries.add(running);
  }

  async #try(queue: string, settings: Request, failures: number): Promise<void> {
    const { connection, log } = this.caller;
    try {
      report(log, queue, await connection.callOnce(method, toRequest(queue, settings), tryMs));
    } catch (error) {
      const status = statusOf(error);
      if (!isTemporary(status) && !status.outcomeUnknown) {
        log("warn", `cannot declare the settings of queue "${queue}": ${status.message}`);
        return;
      }

      const delayMs = Math.max(backoff(failures, 5000), status.retryDelayMs ?? 0);
      setTimeout(() => this.#schedule(queue, settings, failures + 1), delayMs).unref();
    }
  }
}

const method = ProducerService.method.declareQueue;

function toRequest(queue: string, settings: Request) {
  return {
    ...settings,
    queue,
    minBackoffMs: toInt64(settings.minBackoffMs),
    maxBackoffMs: toInt64(settings.maxBackoffMs),
    defaultLeaseMs: toInt64(settings.defaultLeaseMs),
  };
}

function report(log: Log, queue: string, response: DeclareQueueResponse): Declaration {
  const differences = response.differences.map(({ field, declared, stored }) => {
    log("warn", `queue "${queue}" has ${field} ${stored}, not the declared ${declared}`);
    return { field, declared, stored };
  });
  return { applied: response.applied, differences };
}
