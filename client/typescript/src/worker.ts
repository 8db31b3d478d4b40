import { AsyncResource } from "node:async_hooks";
import { once, setMaxListeners } from "node:events";
import { isMainThread } from "node:worker_threads";
import { within } from "./async.js";
import type { Client } from "./client.js";
import { Consumer, type HandlerOptions } from "./consumer.js";
import { errorText, QueueBoxError, statusOf } from "./errors.js";
import type { Handler, Middleware } from "./handler.js";
import type { Task } from "./queue.js";
import * as v from "./validate.js";

export interface WorkerOptions {
  /**
   * The time limit for stopping. The default is 30 seconds. The worker aborts `job.signal` at 80%
   * and releases unfinished messages at 90%. Keep it below the grace period of your process
   * manager, which is 10 seconds for `docker stop`.
   */
  stopTimeoutMs?: number;
  /** Called once if a permanent error, such as `PERMISSION_DENIED`, stops the worker. */
  onFailure?: (error: QueueBoxError) => unknown;
}

/**
 * `starting` lasts until the server answers. `disconnected` means that claims are being retried.
 * `stuck` means that every slot of a queue holds a handler that still runs `stopTimeoutMs` after its
 * cancellation. Restart such a process; the worker recovers only if a handler returns.
 */
export type WorkerState =
  "starting" | "running" | "disconnected" | "stuck" | "stopping" | "stopped" | "failed";

export interface WorkerStatus {
  state: WorkerState;
  /** True if the state is `running`. A server outage clears it, so it is no liveness probe. */
  healthy: boolean;
  /** Why the worker is `failed`, `stuck` or `disconnected`. */
  error: QueueBoxError | undefined;
  /** The number of handlers that are running. */
  running: number;
}

/** Runs handlers for one or more queues, and continues through server outages. It runs once. */
export class Worker {
  readonly #client: Client;
  readonly #onFailure: WorkerOptions["onFailure"];
  readonly #stopTimeoutMs: number;
  readonly #consumers = new Map<string, Consumer>();
  readonly #middleware: Middleware[] = [];
  readonly #stopping = new AbortController();
  #finished: Promise<void> | undefined;
  #serving = false;
  #failure: QueueBoxError | undefined;

  constructor(client: Client, options: WorkerOptions = {}) {
    v.check("client", client, v.having("a Client", "queue", "thread"));
    v.checkOptions(options, {
      stopTimeoutMs: v.milliseconds(1, v.maxInt32),
      onFailure: v.callable,
    });

    this.#client = client;
    this.#onFailure = options.onFailure;
    this.#stopTimeoutMs = options.stopTimeoutMs ?? 30_000;
    setMaxListeners(0, this.#stopping.signal); // Each queue adds a listener.
  }

  /**
   * Registers the handler of a queue or a task, before the worker starts. A queue's handler receives
   * only messages without a task. The task `*` receives those of every task that has no handler. A
   * message that no handler matches waits for another worker, and is retried after an hour.
   */
  handle<Data, Result>(
    queue: Task<Data, Result, never>,
    handler: NoInfer<Handler<Data, Result>>,
  ): this;
  handle<Data, Result>(
    queue: Task<Data, Result, never>,
    options: HandlerOptions,
    handler: NoInfer<Handler<Data, Result>>,
  ): this;
  handle(
    queue: Task<unknown, unknown, never>,
    ...args: [Handler] | [HandlerOptions, Handler]
  ): this {
    const [options, handler]: [HandlerOptions, Handler] = args.length === 2 ? args : [{}, args[0]];
    this.#checkNotStarted();
    v.check("queue", queue, v.queue);
    v.checkOptions(options, {
      concurrency: v.integer(1),
      prefetch: v.integer(0),
      leaseMs: v.milliseconds(0),
      timeoutMs: v.milliseconds(1, Infinity),
      retry: v.object,
    });
    v.check("handler", handler, v.callable);

    const name = queue.queueName;
    const consumer =
      this.#consumers.get(name) ??
      new Consumer(this.#client, name, this.#middleware, this.#stopTimeoutMs);
    consumer.add(queue, options, handler);
    this.#consumers.set(name, consumer);
    return this;
  }

  /** Wraps every handler. The first middleware is the outermost. Call it before starting. */
  use(middleware: Middleware): this {
    this.#checkNotStarted();
    v.check("middleware", middleware, v.callable);
    this.#middleware.push(middleware);
    return this;
  }

  /**
   * Runs until SIGTERM, SIGINT or `stop`, and then stops gracefully. A SIGINT more than a second
   * after the first signal ends the process. It rejects after a permanent error.
   */
  async run(): Promise<void> {
    if (!isMainThread) this.#client.log("warn", "a worker thread receives no signals; call stop()");
    let firstAt: number | undefined;
    const stop = (signal: NodeJS.Signals) => {
      firstAt ??= performance.now();
      this.#stopping.abort();
      // Launchers such as npm and tsx forward a signal that the process has already received.
      if (signal === "SIGINT" && performance.now() - firstAt > 1000) process.exit(130);
    };
    process.on("SIGTERM", stop).on("SIGINT", stop);

    try {
      await this.start();
      await this.#result();
    } finally {
      const restore = () => process.off("SIGTERM", stop).off("SIGINT", stop);
      // An idle worker can stop before the forwarded signal arrives.
      if (firstAt === undefined) restore();
      else setTimeout(restore, 1000).unref();
    }
  }

  /**
   * Starts the worker in the background. It neither waits for the server nor handles signals.
   * After a permanent error, the worker stops and calls `onFailure`, and `stop` rejects.
   */
  // eslint-disable-next-line @typescript-eslint/require-await -- Errors must become rejections.
  async start(): Promise<void> {
    this.#checkNotStarted();
    if (this.#consumers.size === 0) throw v.invalid("handler", "is missing; call handle() first");
    this.#finished = this.#serve([...this.#consumers.values()]);
  }

  /**
   * Stops claiming and waits up to `stopTimeoutMs` for handlers. Repeated calls are safe. A handler
   * can call it but must not await it, because the handler would wait for itself.
   */
  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#result();
  }

  /** Returns the current state, for health checks. It makes no request. */
  status(): WorkerStatus {
    const consumers = [...this.#consumers.values()];
    const running = consumers.reduce((sum, consumer) => sum + consumer.running, 0);
    const is = (state: WorkerState, error?: QueueBoxError) => ({
      state,
      healthy: state === "running",
      error,
      running,
    });

    if (this.#failure) return is("failed", this.#failure);
    if (this.#stopping.signal.aborted) return is(this.#serving ? "stopping" : "stopped");
    const message = consumers.find((consumer) => consumer.blockage)?.blockage;
    if (message) return is("stuck", new QueueBoxError({ code: "DEADLINE_EXCEEDED", message }));
    const problem = consumers.find((consumer) => consumer.problem)?.problem;
    if (problem) return is("disconnected", new QueueBoxError(problem));
    return is(this.#serving && consumers.every((c) => c.answered) ? "running" : "starting");
  }

  async #result(): Promise<void> {
    await this.#finished;
    if (this.#failure) throw this.#failure;
  }

  async #serve(consumers: Consumer[]): Promise<void> {
    const { log, workerId, address } = this.#client;
    const queues = consumers.map((c) => `"${c.queue}" (concurrency ${c.concurrency})`);
    log("info", `worker started: id ${workerId}, server ${address}, queues ${queues.join(", ")}`);

    // Without this timer, the process would exit if every slot held a hung handler.
    const keepAlive = setInterval(() => {}, v.maxInt32);
    const { signal } = this.#stopping;
    const origin = new AsyncResource("QueueBoxWorker");
    this.#serving = true;

    const declared = Promise.all(
      consumers.map((c) => c.declare(signal).catch((error) => this.#fail(c, error))),
    );
    const drained = Promise.all(
      consumers.map(async (consumer) => {
        await declared;
        await consumer.claim(signal, origin).catch((error) => this.#fail(consumer, error));
        await consumer.drain();
      }),
    );

    await once(signal, "abort");
    clearInterval(keepAlive);

    const timeoutMs = this.#stopTimeoutMs;
    const handles = () => consumers.flatMap((consumer) => [...consumer.handles]);
    for (const handle of handles()) handle.post({ type: "shutdown", timeoutMs });

    try {
      await within(drained, timeoutMs);
    } catch {
      log(
        "warn",
        `stop timed out after ${timeoutMs} ms with ${handles().length} unfinished handlers`,
      );
      for (const handle of handles()) handle.post({ type: "abandon" });
    }

    this.#serving = false;
  }

  #fail({ queue }: Consumer, cause: unknown): void {
    if (this.#stopping.signal.aborted) return;
    const message = `queue "${queue}": ${errorText(cause)}`;
    const failure = (this.#failure = new QueueBoxError({ ...statusOf(cause), message }));
    this.#client.log("error", `stopping the worker: ${message}`);
    this.#stopping.abort();

    Promise.resolve(failure)
      .then(this.#onFailure)
      .catch((error) => this.#client.log("error", `onFailure failed: ${errorText(error)}`));
  }

  #checkNotStarted(): void {
    if (!this.#finished && !this.#stopping.signal.aborted) return;
    throw new QueueBoxError({
      code: "FAILED_PRECONDITION",
      message: "the worker was already started or stopped; create a new Worker",
    });
  }
}
