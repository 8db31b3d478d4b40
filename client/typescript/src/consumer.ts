import { setImmediate as nextTurn } from "node:timers/promises";
import type { Client } from "./client.js";
import { errorText } from "./errors.js";
import type { Handle } from "./handle.js";
import { execute, type Handler, type Middleware } from "./handler.js";
import { JobState } from "./job.js";
import type { Queue } from "./queue.js";

export interface HandlerOptions {
  /** The maximum number of this queue's messages that are handled at once. The default is 1. */
  concurrency?: number;
  /**
   * How soon a message is redelivered if this process dies. It defaults to the queue's setting.
   * Leases are renewed automatically, so this option does not limit the handler.
   */
  leaseMs?: number;
  /**
   * The time limit of one attempt. The default is 30 minutes, and Infinity is allowed. At the limit,
   * the worker aborts `job.signal` and retries the message. The handler occupies its slot until it
   * returns, and its outcome is discarded.
   */
  timeoutMs?: number;
}

/** @internal */
export interface Registration extends Required<HandlerOptions> {
  queue: Queue<unknown, unknown, never>;
  handler: Handler;
  middleware: readonly Middleware[];
}

/** The messages whose handlers are running. All workers share the set, as K8 requires. */
const running = new Set<string>();
const redeliveryDelayMs = 1000;

/** @internal Claims the messages of one queue and runs their handlers. */
export class Consumer {
  /** The claims whose handlers or settlements are unfinished. */
  readonly handles = new Set<Handle>();
  /** The subset whose handlers have returned. */
  readonly #settling = new Set<Handle>();
  #onFree = () => {};

  constructor(
    readonly client: Client,
    readonly registration: Registration,
  ) {}

  /** Claims until the signal is aborted. It rejects after a permanent error. */
  async claim(signal: AbortSignal): Promise<void> {
    const { queue, leaseMs, timeoutMs } = this.registration;
    try {
      while (!signal.aborted) {
        while (this.#freeSlots <= 0) await this.#slotFreed();
        // Let the other handlers of a batch finish too, so that they share one large claim.
        await nextTurn();
        const maxMessages = Math.min(this.#freeSlots, 1000);
        const params = { queue: queue.name, maxMessages, leaseMs, waitMs: Infinity, timeoutMs };
        const handles = await this.client.thread.claim(params, signal);
        for (const handle of handles) this.handles.add(handle);
        this.client.thread.startEach(handles, (handle) => void this.#occupySlot(handle, signal));
      }
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }

  /** Waits until all slots are free. Call it after `claim` has finished. */
  async drain(): Promise<void> {
    while (this.handles.size > 0) await this.#slotFreed();
  }

  /** Claims overlap with settlements, but a backlog of settlements stops them. */
  get #freeSlots(): number {
    const { concurrency } = this.registration;
    return concurrency - this.handles.size + Math.min(this.#settling.size, concurrency);
  }

  #slotFreed(): Promise<void> {
    return new Promise((resolve) => (this.#onFree = resolve));
  }

  async #occupySlot(handle: Handle, stopping: AbortSignal): Promise<void> {
    const key = `${handle.info.id} ${handle.info.queue}`;
    this.client.thread.poll();
    while (handle.uncertain) await handle.confirm();
    if (!handle.held || stopping.aborted) {
      await handle.finish({ type: "release" });
    } else if (running.has(key)) {
      await handle.finish({ type: "release", delayMs: redeliveryDelayMs });
    } else {
      try {
        await this.client.tracer.process(handle.info, () => this.#process(handle, key));
      } catch (error) {
        // The claim has already ended, unless the tracer itself failed.
        await handle.finish({ type: "retry", error: errorText(error) });
      }
    }
    this.handles.delete(handle);
    this.#settling.delete(handle);
    this.#onFree();
  }

  /** Runs the handler and ends the claim. It then rethrows the handler's error for the tracer. */
  async #process(handle: Handle, key: string): Promise<void> {
    const state = new JobState(this.registration.queue.results, handle, handle);
    handle.post({ type: "started" });
    running.add(key);
    const { queue, handler, middleware } = this.registration;
    const { kind, action, thrown } = await execute(
      queue.payloads,
      handler,
      middleware,
      handle,
      state,
    );
    running.delete(key);
    this.#settling.add(handle);
    this.#onFree();

    if (kind === "undecodable") {
      // The decoder's text is not logged, because it can quote the payload.
      handle.warn("the payload cannot be decoded; dead-lettering the message");
    } else if (kind === "failed" && !handle.cause) {
      handle.warn(`the handler failed: ${errorText(thrown, "stack")}`);
    }
    const interrupted = kind === "failed" && handle.cause === "shutdown";
    await handle.finish(interrupted ? { type: "release" } : action);
    if (kind !== "returned" && action.type !== "release") throw thrown;
  }
}
