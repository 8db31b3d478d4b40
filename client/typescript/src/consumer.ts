import type { AsyncResource } from "node:async_hooks";
import { setImmediate as nextTurn } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { sharedNow } from "./async.js";
import type { Client } from "./client.js";
import { declareQueue, type QueueSettings } from "./declare.js";
import { errorReport, errorText, type Status } from "./errors.js";
import { Gather } from "./gather.js";
import type { Handle } from "./handle.js";
import { execute, type Execution, type Handler, type Middleware } from "./handler.js";
import { Isolation, isSuspect } from "./isolation.js";
import { JobState } from "./job.js";
import { anyTask, taskAttribute } from "./message.js";
import { allowanceWindowMs, Prefetch } from "./prefetch.js";
import type { Task } from "./queue.js";
import {
  applyPolicy,
  attemptsExhausted,
  checkRetryPolicy,
  withLimit,
  type RetryPolicy,
} from "./retry-policy.js";
import * as v from "./validate.js";

/**
 * All options but `timeoutMs` and `retry` apply to the whole queue, so its tasks must not disagree on
 * them.
 */
export interface HandlerOptions {
  /** The maximum number of this queue's messages that are handled at once. The default is 1. */
  concurrency?: number;
  /**
   * The most messages that the worker holds beyond `concurrency`, so that quick handlers need not
   * wait for a claim. The default is 0. The worker holds only as many as it has finished in the last
   * 250 ms, and releases a message that has waited for a second. A crash costs every held message an
   * attempt.
   */
  prefetch?: number;
  /**
   * How soon a message is redelivered if this process dies. It defaults to the queue's setting.
   * Leases are renewed automatically, so this option does not limit the handler.
   */
  leaseMs?: number;
  /**
   * The time limit of one attempt of this handler. The default is 30 minutes, and Infinity is
   * allowed. At the limit, the worker aborts `job.signal` and reports a failure. The handler
   * occupies its slot until it returns, and its outcome is discarded.
   */
  timeoutMs?: number;
  /** This handler's attempt limit and backoff. By default, those of the queue apply. */
  retry?: RetryPolicy;
}

interface Route {
  task: Task<unknown, unknown, never>;
  handler: Handler;
  timeoutMs: number;
  retry: RetryPolicy | undefined;
  /** True once a message's attempt limit was found to be below the policy's. */
  warnedOfLimit?: boolean;
}

/** The messages whose handlers are running. All workers share the set, as K8 requires. */
const running = new Set<string>();
/** All workers share it too, because a crash ends them all. */
const isolation = new Isolation();
const redeliveryDelayMs = 1000;

/** @internal Claims the messages of one queue and runs their handlers. */
export class Consumer {
  /** The claims whose handlers or settlements are unfinished. */
  readonly handles = new Set<Handle>();
  /** The subset whose handlers have returned. */
  readonly #settling = new Set<Handle>();
  /** The subset that occupies a slot. */
  readonly #busy = new Set<Handle>();
  /** The subset that waits for a slot: suspects, and then the others in the order of delivery. */
  readonly #waiting: Handle[] = [];
  /** The handlers by task name. The queue's own handler has none. */
  readonly #routes = new Map<string | undefined, Route>();
  /** The claims whose handlers still run one stop timeout after their cancellation. */
  readonly #stuck = new Set<Handle>();
  readonly #options: HandlerOptions = {};
  #settings: QueueSettings | undefined;
  #prefetch: Prefetch | undefined;
  readonly #gather = new Gather(() => this.#room());
  #onFree = () => {};
  /** Starts as many waiting messages as there are free slots. */
  #startWaiting = () => {};
  /** The number of handlers that are running. */
  running = 0;
  /** True once the server has answered a claim. */
  answered = false;
  /** Why requests are failing, if they are. */
  problem: Status | undefined;

  constructor(
    readonly client: Client,
    readonly queue: string,
    readonly middleware: readonly Middleware[],
    readonly stopTimeoutMs: number,
  ) {}

  get concurrency(): number {
    return this.#options.concurrency ?? 1;
  }

  /** Names the stuck handlers if they occupy every slot. */
  get blockage(): string | undefined {
    if (this.#stuck.size < this.concurrency) return undefined;
    const ids = [...this.#stuck].map(({ info }) => info.id).join(", ");
    return (
      `every slot of queue "${this.queue}" is stuck: the handlers of messages ${ids} still run ` +
      `${this.stopTimeoutMs} ms after their cancellation; restart the process, and pass ` +
      "job.signal to slow calls"
    );
  }

  add(task: Route["task"], options: HandlerOptions, handler: Handler): void {
    if (this.#routes.has(task.taskName)) {
      const which = task.taskName ? ` for task "${task.taskName}"` : "";
      throw v.invalid("queue", `"${this.queue}" already has a handler${which}`);
    }

    const retry = options.retry && checkRetryPolicy(options.retry);

    for (const name of ["concurrency", "prefetch", "leaseMs"] as const) {
      const shared = (this.#options[name] ??= options[name]);
      if (shared === (options[name] ?? shared)) continue;
      throw v.invalid(name, `is already ${shared} for all tasks of queue "${this.queue}"`);
    }

    this.#settings ??= task.settings;
    if (task.settings && !isDeepStrictEqual(task.settings, this.#settings)) {
      throw v.invalid("settings", `differ from those of another task of queue "${this.queue}"`);
    }

    const { timeoutMs = 30 * 60_000 } = options;
    this.#routes.set(task.taskName, { task, handler, timeoutMs, retry });
  }

  /** Declares the queue if it has settings, and retries while the server is unavailable. */
  async declare(signal: AbortSignal): Promise<void> {
    const onRetry = (problem: Status) => {
      this.problem = problem;
      this.client.log("warn", `declaring queue "${this.queue}" failed; retrying`, problem.message);
    };
    const options = { timeoutMs: Infinity, signal, onRetry };
    if (this.#settings) await declareQueue(this.client, this.queue, this.#settings, options);
  }

  /**
   * Claims until the signal is aborted. Each job starts from the async context `origin`. It rejects
   * after a permanent error.
   */
  async claim(signal: AbortSignal, origin: AsyncResource): Promise<void> {
    const { leaseMs = 0, prefetch = 0 } = this.#options;
    const timeoutMs = Math.min(...[...this.#routes.values()].map((route) => route.timeoutMs));
    const params = { queue: this.queue, leaseMs, timeoutMs, isolating: true };
    const onHealth = (problem?: Status) => {
      this.problem = problem;
      this.answered ||= !problem;
    };

    this.#prefetch = new Prefetch(this.concurrency, prefetch, isolation);
    this.#startWaiting = () => {
      // After a stop, every waiting message goes to #occupySlot, which releases it.
      const free = signal.aborted ? Infinity : this.concurrency - this.#busy.size;
      const next = this.#waiting.splice(0, free);
      if (next.length === 0) return;
      for (const handle of next) this.#busy.add(handle);
      this.client.thread.startEach(next, (handle) => void this.#occupySlot(handle, signal, origin));
    };
    signal.addEventListener("abort", this.#startWaiting);

    while (!signal.aborted) {
      while (this.#room().count === 0) await this.#slotFreed();
      await this.#gather.wait(() => this.#slotFreed(), signal);
      // Let the other handlers of a batch finish too, so that they share one large claim.
      await nextTurn();
      const { count: maxMessages, prefetching } = this.#room();
      if (maxMessages === 0) continue;

      const waitMs = prefetching ? allowanceWindowMs : Infinity;
      const request = { ...params, maxMessages, waitMs, prefetching, probe: !this.answered };
      const sentAt = sharedNow();
      const handles = await this.client.thread.claim(request, signal, onHealth);
      this.#gather.recordClaim(handles.length === maxMessages, sharedNow() - sentAt);
      this.#receive(handles);
    }
  }

  #room() {
    return this.#prefetch!.room(this.handles.size - this.#settling.size, this.#settling.size);
  }

  /** Lines up the messages of one claim, except for the suspects that must wait (K19). */
  #receive(handles: Handle[]): void {
    const admitted: Handle[] = [];
    const releases: Promise<void>[] = [];
    for (const handle of handles) {
      this.handles.add(handle);
      if (!isSuspect(handle)) {
        this.#waiting.push(handle);
        continue;
      }

      // If this thread was blocked, the lease thread may be releasing the suspect already.
      this.client.thread.poll();
      const delayMs = handle.held ? isolation.admit(handle) : undefined;
      if (delayMs === 0) admitted.push(handle);
      else releases.push(handle.finish({ type: "release", delayMs }).then(() => this.#end(handle)));
    }

    // A suspect can kill the process at once, so the releases go first.
    if (releases.length === 0) this.#lineUpFirst(admitted);
    else void Promise.all(releases).then(() => this.#lineUpFirst(admitted));
    this.#startWaiting();
  }

  /** Behind a handler that blocks the event loop, a suspect would miss its turn. */
  #lineUpFirst(suspects: Handle[]): void {
    this.#waiting.unshift(...suspects);
    this.#startWaiting();
  }

  /** Waits until all slots are free. Call it after `claim` has finished. */
  async drain(): Promise<void> {
    while (this.handles.size > 0) await this.#slotFreed();
  }

  #slotFreed(): Promise<void> {
    return new Promise((resolve) => (this.#onFree = resolve));
  }

  async #occupySlot(handle: Handle, stopping: AbortSignal, origin: AsyncResource): Promise<void> {
    const key = `${handle.info.id} ${handle.info.queue}`;
    const name = handle.info.attributes[taskAttribute] || undefined;
    const route = this.#routes.get(name) ?? (name ? this.#routes.get(anyTask) : undefined);

    const mayStart = (await handle.ready()) && !stopping.aborted && handle.takeTurn();
    if (!mayStart) {
      await this.#skip(handle);
    } else if (!route) {
      // During a deployment, another worker may know the task.
      const which = name ? `task ${JSON.stringify(name)}` : "messages without a task";
      this.client.log("warn", `queue "${this.queue}" has no handler for ${which}`, "releasing");
      isolation.leave(handle, false);
      await handle.finish({ type: "release", unhandledError: `no handler for ${which}` });
    } else if (running.has(key)) {
      await this.#skip(handle, redeliveryDelayMs);
    } else {
      try {
        await origin.runInAsyncScope(() =>
          this.client.tracer.process(handle.info, () => this.#process(handle, key, route)),
        );
      } catch (error) {
        // The claim has already ended, unless the tracer itself failed.
        isolation.leave(handle, false);
        await handle.finish({ type: "retry", error: errorText(error) });
      }
    }

    this.#end(handle);
  }

  /** Releases a message without running its handler. */
  #skip(handle: Handle, delayMs?: number): Promise<void> {
    isolation.leave(handle, false);
    return handle.finish({ type: "release", delayMs });
  }

  #end(handle: Handle): void {
    this.handles.delete(handle);
    this.#settling.delete(handle);
    this.#freeSlot(handle);
  }

  #freeSlot(handle: Handle): void {
    this.#busy.delete(handle);
    this.#startWaiting();
    this.#onFree();
  }

  /** Runs the handler and ends the claim. It then rethrows the handler's error for the tracer. */
  async #process(handle: Handle, key: string, route: Route): Promise<void> {
    const { task, handler, timeoutMs, retry } = route;
    const state = new JobState(task.results, handle, handle);
    handle.post({ type: "started", timeoutMs, retry });

    const info = withLimit(handle.info, retry);
    if (info.maxAttempts < (retry?.maxAttempts ?? 0) && !route.warnedOfLimit) {
      route.warnedOfLimit = true;
      handle.warn(
        `the retry policy cannot raise the message's limit of ${info.maxAttempts} attempts; ` +
          "raise maxAttempts of the queue or the message",
      );
    }

    let stuckTimer: NodeJS.Timeout | undefined;
    handle.onCancel = () => {
      stuckTimer = setTimeout(() => this.#markStuck(handle), this.stopTimeoutMs).unref();
    };
    if (handle.cause) handle.onCancel();

    if (isSuspect(handle)) isolation.warn(handle);
    running.add(key);
    this.running++;
    const startedAt = sharedNow();
    const message = { info, payload: handle.payload };
    const execution = await execute(task.payloads, handler, this.middleware, message, state);

    handle.onCancel = undefined;
    clearTimeout(stuckTimer);
    this.#stuck.delete(handle);
    this.running--;
    running.delete(key);
    isolation.leave(handle, true);

    this.#settling.add(handle);
    this.#prefetch?.recordReturn();
    this.#gather.handlerMs = sharedNow() - startedAt;
    this.#freeSlot(handle);

    await this.#settle(handle, execution, retry);
    const { kind, action, thrown } = execution;
    if (kind !== "returned" && action.type !== "release") throw thrown;
  }

  /** Logs a handler's failure, and ends the claim. */
  #settle(
    handle: Handle,
    { kind, action, thrown }: Execution,
    policy?: RetryPolicy,
  ): Promise<void> {
    let exhausted = false;
    if (policy && action.type === "retry") {
      // A handler that blocked the event loop has not yet received its signals.
      this.client.thread.poll();
      if (!handle.cause) action = applyPolicy(policy, handle.info.attempt, action);
      exhausted = action.type === "dead-letter";
    }

    if (exhausted) {
      handle.warn(`the handler failed (${attemptsExhausted}): ${errorReport(thrown)}`, "error");
    } else if (kind === "undecodable") {
      // The decoder's text is not logged, because it can quote the payload.
      handle.warn("the payload cannot be decoded; retrying the message");
    } else if (kind === "failed" && !handle.cause) {
      handle.warn(`the handler failed: ${errorReport(thrown)}`, "error");
    }

    const interrupted = kind === "failed" && handle.cause === "shutdown";
    return handle.finish(interrupted ? { type: "release" } : action);
  }

  #markStuck(handle: Handle): void {
    this.#stuck.add(handle);
    const { blockage } = this;
    if (blockage) this.client.log("error", blockage);
  }
}
