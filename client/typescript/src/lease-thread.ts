import {
  receiveMessageOnPort,
  Worker,
  MessageChannel,
  type MessagePort,
} from "node:worker_threads";
import type { Config, Context } from "./config.js";
import type { Connection } from "./connection.js";
import { clientClosed, errorReport, errorText, QueueBoxError, type Status } from "./errors.js";
import { Handle } from "./handle.js";
import type { ClaimParams, Command, Delivery, ThreadData, ThreadEvent } from "./thread/protocol.js";
import { source } from "./thread/source.js";

const tokenRefreshMs = 1000;

interface Request {
  resolve: (result: Handle[] | Status) => void;
  /** Receives each temporary failure, and undefined when the server answers again. */
  onHealth?: (problem?: Status) => void;
}

/**
 * Starts the lease thread on first use and exchanges messages with it. The thread keeps the process
 * alive only while a claim is requested or held.
 */
export class LeaseThread {
  readonly #requests = new Map<number, Request>();
  readonly #handles = new Map<number, Handle>();
  readonly #unsent: Command[] = [];
  #batching = false;
  #nextRequest = 0;
  #thread: Worker | undefined;
  #port: MessagePort | undefined;
  #failure: Status | undefined;

  constructor(
    readonly client: Context,
    readonly connection: Connection,
    readonly config: Config,
  ) {}

  /** Claims messages. After an abort, it releases them and rejects with the signal's reason. */
  async claim(
    params: ClaimParams,
    signal?: AbortSignal,
    onHealth?: Request["onHealth"],
  ): Promise<Handle[]> {
    signal?.throwIfAborted();
    if (this.#failure) throw new QueueBoxError(this.#failure);

    this.#thread ??= this.#start();
    this.#thread.ref();

    const request = this.#nextRequest++;
    const abort = () => this.post({ type: "abort", request });
    signal?.addEventListener("abort", abort);
    this.post({ type: "claim", request, params });
    const result = await new Promise<Handle[] | Status>((resolve) =>
      this.#requests.set(request, { resolve, onHealth }),
    );
    signal?.removeEventListener("abort", abort);

    if (signal?.aborted && Array.isArray(result)) {
      await Promise.all(result.map((handle) => handle.finish({ type: "release" })));
    }
    signal?.throwIfAborted();
    if (!Array.isArray(result)) throw new QueueBoxError(result);
    return result;
  }

  /** Sends a command before any handler can block this thread. */
  post(command: Command): void {
    this.#unsent.push(command);
    if (!this.#batching || command.type !== "complete") this.#flush();
  }

  /**
   * Calls `start` for each handle in its own callback, so that a short handler ends before the next
   * one can block. Its settlement then travels in one message with the start of the next handler.
   */
  startEach(handles: Handle[], start: (handle: Handle) => void): void {
    setImmediate(() => (this.#batching = true));
    for (const handle of handles) setImmediate(start, handle);
    setImmediate(() => {
      this.#batching = false;
      this.#flush();
    });
  }

  #flush(): void {
    if (this.#unsent.length > 0) this.#port?.postMessage(this.#unsent);
    this.#unsent.length = 0;
  }

  /** Applies the events that arrived while this thread was busy. */
  poll(): void {
    for (let next; (next = this.#port && receiveMessageOnPort(this.#port));) {
      this.#receive(next.message as ThreadEvent[]);
    }
  }

  async close(failure = clientClosed): Promise<void> {
    this.#failure ??= failure;
    this.#port?.close();
    this.#port = undefined;

    for (const { resolve } of this.#requests.values()) resolve(failure);
    for (const handle of this.#handles.values()) {
      handle.receive({ type: "ended", result: { ...failure, outcomeUnknown: !handle.held } });
    }
    this.#requests.clear();
    this.#handles.clear();
    await this.#thread?.terminate();
  }

  get #active(): boolean {
    return this.#requests.size + this.#handles.size > 0;
  }

  #start(): Worker {
    const { port1, port2: port } = new MessageChannel();
    const workerData: ThreadData = { config: this.config, workerId: this.client.workerId, port };
    // The application's flags, such as --input-type and --import, must not apply to the thread.
    const thread = new Worker(source, {
      eval: true,
      execArgv: [],
      env: { ...process.env, NODE_OPTIONS: "" },
      resourceLimits: { maxYoungGenerationSizeMb: 48 }, // The default of Node.js 24 is much larger.
      workerData,
      transferList: [port],
    });

    thread.on("error", (error) => {
      void this.close({
        code: "INTERNAL",
        message: `the lease thread failed: ${errorReport(error)}`,
      });
    });

    this.#port = port1.on("message", (events: ThreadEvent[]) => this.#receive(events));
    this.#port.unref();
    if (this.config.token === undefined) setImmediate(() => void this.#refreshToken());
    return thread;
  }

  #receive(events: ThreadEvent[]): void {
    if (this.#failure) return;
    for (const event of events) {
      if (event.type === "warning") {
        this.client.log("warn", event.summary, event.detail);
      } else if (event.type === "health") {
        this.#requests.get(event.request)?.onHealth?.(event.problem);
      } else if (event.type === "claimed") {
        const { request, result } = event;
        this.#requests.get(request)?.resolve("code" in result ? result : result.map(this.#track));
        this.#requests.delete(request);
      } else {
        this.#handles.get(event.key)?.receive(event);
        if (event.type === "ended") this.#handles.delete(event.key);
      }
    }

    if (!this.#active) this.#thread?.unref();
  }

  readonly #track = (delivery: Delivery): Handle => {
    const handle = new Handle(this.client, this, delivery);
    this.#handles.set(delivery.key, handle);
    return handle;
  };

  /** Pushes tokens ahead of their use, so that a renewal never waits for this thread. */
  async #refreshToken(): Promise<void> {
    if (this.#failure) return;
    try {
      if (this.#active) {
        const token = await this.connection.fetchToken(this.config.timeoutMs);
        this.post({ type: "token", token });
      }
    } catch (error) {
      this.client.log("warn", "refreshing the token failed; retrying", errorText(error));
    }
    setTimeout(() => void this.#refreshToken(), tokenRefreshMs).unref();
  }
}
