import { once, setMaxListeners } from "node:events";
import { within } from "./async.js";
import type { Client } from "./client.js";
import { Consumer, type HandlerOptions } from "./consumer.js";
import { errorText, QueueBoxError } from "./errors.js";
import type { Handler, Middleware } from "./handler.js";
import type { Queue } from "./queue.js";
import * as v from "./validate.js";

export interface WorkerOptions {
  /**
   * The time limit for stopping. The default is 30 seconds. The worker aborts `job.signal` at 80%
   * and releases unfinished messages at 90%. Keep it below the grace period of your process
   * manager, which is 10 seconds for `docker stop`.
   */
  stopTimeoutMs?: number;
}

/** Runs handlers for one or more queues, and continues through server outages. It runs once. */
export class Worker {
  readonly #client: Client;
  readonly #stopTimeoutMs: number;
  readonly #consumers = new Map<string, Consumer>();
  readonly #middleware: Middleware[] = [];
  readonly #stopping = new AbortController();
  #finished: Promise<void> | undefined;
  #failure: Error | undefined;

  constructor(client: Client, options: WorkerOptions = {}) {
    v.check("client", client, v.having("a Client", "queue", "thread"));
    v.checkOptions(options, { stopTimeoutMs: v.milliseconds(1, v.maxInt32) });
    this.#client = client;
    this.#stopTimeoutMs = options.stopTimeoutMs ?? 30_000;
    setMaxListeners(0, this.#stopping.signal); // Each queue adds a listener.
  }

  /** Registers the handler of a queue. Call it before starting the worker. */
  handle<Data, Result>(
    queue: Queue<Data, Result, never>,
    handler: NoInfer<Handler<Data, Result>>,
  ): this;
  handle<Data, Result>(
    queue: Queue<Data, Result, never>,
    options: HandlerOptions,
    handler: NoInfer<Handler<Data, Result>>,
  ): this;
  handle(
    queue: Queue<unknown, unknown, never>,
    ...args: [Handler] | [HandlerOptions, Handler]
  ): this {
    const [options, handler]: [HandlerOptions, Handler] = args.length === 2 ? args : [{}, args[0]];
    this.#checkNotStarted();
    v.check("queue", queue, v.queue);
    v.checkOptions(options, {
      concurrency: v.integer(1),
      leaseMs: v.milliseconds(0),
      timeoutMs: v.milliseconds(1, Infinity),
    });
    v.check("handler", handler, v.callable);
    if (this.#consumers.has(queue.name))
      throw v.invalid("queue", `"${queue.name}" already has a handler`);
    const { concurrency = 1, leaseMs = 0, timeoutMs = 30 * 60_000 } = options;
    const middleware = this.#middleware;
    const registration = { queue, handler, middleware, concurrency, leaseMs, timeoutMs };
    this.#consumers.set(queue.name, new Consumer(this.#client, registration));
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
   * after the first signal ends the process. It rejects after a permanent error, such as `PERMISSION_DENIED`.
   */
  async run(): Promise<void> {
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
      process.off("SIGTERM", stop).off("SIGINT", stop);
    }
  }

  /**
   * Starts the worker in the background. It neither waits for the server nor handles signals.
   * After a permanent error, the worker logs the error and stops, and `stop` rejects with it.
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

  async #result(): Promise<void> {
    await this.#finished;
    if (this.#failure) throw this.#failure;
  }

  async #serve(consumers: Consumer[]): Promise<void> {
    const { log, workerId, address } = this.#client;
    const queues = consumers.map(
      ({ registration: r }) => `"${r.queue.name}" (concurrency ${r.concurrency})`,
    );
    log("info", `worker started: id ${workerId}, server ${address}, queues ${queues.join(", ")}`);
    // Without this timer, the process would exit if every slot held a hung handler.
    const keepAlive = setInterval(() => {}, v.maxInt32);
    const drained = Promise.all(consumers.map((consumer) => this.#consume(consumer)));
    await once(this.#stopping.signal, "abort");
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
  }

  async #consume(consumer: Consumer): Promise<void> {
    try {
      await consumer.claim(this.#stopping.signal);
    } catch (error) {
      const { name } = consumer.registration.queue;
      this.#client.log("error", `queue "${name}": stopping the worker: ${errorText(error)}`);
      this.#failure ??= error as Error;
      this.#stopping.abort();
    }
    await consumer.drain();
  }

  #checkNotStarted(): void {
    if (!this.#finished && !this.#stopping.signal.aborted) return;
    throw new QueueBoxError({
      code: "FAILED_PRECONDITION",
      message: "the worker was already started or stopped; create a new Worker",
    });
  }
}
