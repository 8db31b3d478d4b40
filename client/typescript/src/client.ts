import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { resolveConfig, type ClientOptions } from "./config.js";
import { Connection } from "./connection.js";
import { BackgroundDeclarations } from "./declare.js";
import { QueueBoxError } from "./errors.js";
import { ProducerService } from "./gen/queuebox/v1/producer_service_pb.js";
import { LeaseThread } from "./lease-thread.js";
import { logTo, type Log } from "./logger.js";
import { generateKey, toRequest, type Outgoing, type Recorder } from "./message.js";
import { Queue, type QueueOptions } from "./queue.js";
import { noTracer, type Tracer } from "./tracer.js";
import * as v from "./validate.js";

/**
 * A connection to QueueBox. Create one client and share it. It connects on first use, and does not
 * keep the process alive while it is idle.
 */
export class Client {
  /** @internal */
  readonly connection: Connection;
  /** @internal */
  readonly thread: LeaseThread;
  /** @internal */
  readonly tracer: Tracer;
  /** @internal */
  readonly log: Log;
  /** @internal */
  readonly sqlSchema: string | undefined;
  /** @internal */
  readonly declarations: BackgroundDeclarations;
  /** @internal Set by recordEnqueues. */
  recorder: Recorder | undefined;
  /** The server addresses, with ports and separated by commas. */
  readonly address: string;
  /** The time limit of a request, including retries. */
  readonly timeoutMs: number;
  /** The name under which this client claims messages. */
  readonly workerId: string;
  readonly #generateKeys: boolean;

  /** Throws a QueueBoxError with the code `INVALID_ARGUMENT` for an unknown or invalid option. */
  constructor(options: ClientOptions = {}) {
    v.checkOptions(options, {
      address: v.name,
      token: v.anything,
      tls: v.boolean,
      insecure: v.boolean,
      caFile: v.name,
      certFile: v.name,
      keyFile: v.name,
      timeoutMs: v.milliseconds(1, 24 * 3600_000),
      generateKeys: v.boolean,
      workerId: v.name,
      logger: v.having("an object with the methods info, warn and error", "info", "warn", "error"),
      tracer: v.having("a Tracer from @queuebox/client/otel", ...Object.keys(noTracer)),
      sqlSchema: v.identifier,
    });

    const config = resolveConfig(options);
    this.address = config.servers.map((server) => server.address).join(",");
    this.timeoutMs = config.timeoutMs;
    this.workerId = options.workerId ?? `${hostname()}-${process.pid}-${randomUUID().slice(0, 8)}`;
    this.#generateKeys = options.generateKeys ?? true;
    this.tracer = options.tracer ?? noTracer;
    this.sqlSchema = options.sqlSchema;
    this.log = logTo(options.logger);

    this.connection = new Connection(
      config,
      typeof options.token === "function" ? options.token : () => "",
    );
    this.thread = new LeaseThread(this, this.connection, config);
    this.declarations = new BackgroundDeclarations(this);
  }

  /**
   * Returns a typed reference to a queue, without contacting the server. Handlers receive `Data`
   * and return `Result`. Producers pass `Input`, which differs only if a schema transforms it.
   */
  queue<Data = unknown, Result = unknown, Input = Data>(
    name: string,
    options: QueueOptions<Data, Result, Input> = {},
  ): Queue<Data, Result, Input> {
    return new Queue(this, name, undefined, options);
  }

  /**
   * Closes the connections and stops the lease thread. Stop workers first: requests in progress
   * fail, and unsettled messages are redelivered only after their leases expire. It waits up to 2
   * seconds for a declaration that an enqueue has started.
   */
  async close(): Promise<void> {
    for (const declaring of this.declarations.close()) await declaring;
    this.connection.close();
    await this.thread.close();
  }

  /** @internal */
  async send(
    messages: Outgoing[],
    batch: boolean,
    signal?: AbortSignal,
  ): Promise<{ messageId: string; duplicate: boolean }[]> {
    const { recorder } = this;
    if (recorder) return messages.map((m) => ({ messageId: recorder(m), duplicate: false }));

    for (const message of messages) message.declare();
    const requests = messages.map((message) => toRequest(message, this.tracer));
    if (this.#generateKeys)
      for (const request of requests) request.idempotencyKey ||= generateKey("auto");
    const options = { idempotent: requests.every((request) => request.idempotencyKey), signal };
    const { enqueue, batchEnqueue } = ProducerService.method;

    const responses = batch
      ? (await this.connection.call(batchEnqueue, () => ({ requests }), options)).responses
      : [await this.connection.call(enqueue, () => requests[0]!, options)];
    if (responses.length === requests.length && responses.every((r) => r.messageId)) {
      // A generated key can match only an earlier try of this call.
      return responses.map(({ messageId, duplicate }, i) => ({
        messageId,
        duplicate: duplicate && !!messages[i]!.options.idempotencyKey,
      }));
    }
    throw new QueueBoxError({
      code: "INTERNAL",
      outcomeUnknown: true,
      message: `${this.address} did not return an id for each message; check that it is a QueueBox server`,
    });
  }
}
