import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { resolveConfig } from "./config.js";
import { Connection } from "./connection.js";
import { QueueBoxError } from "./errors.js";
import { ProducerService } from "./gen/queuebox/v1/producer_service_pb.js";
import { LeaseThread } from "./lease-thread.js";
import { logTo, type Log, type Logger } from "./logger.js";
import { toRequest, type Outgoing } from "./message.js";
import { Queue, type QueueOptions } from "./queue.js";
import { noTracer, type Tracer } from "./tracer.js";
import * as v from "./validate.js";

export interface ClientOptions {
  /**
   * `HOST` or `HOST:PORT`. The default is `QUEUEBOX_SERVER`, or else `127.0.0.1:7420`. Separate
   * replicas with commas. After a failure, the client tries the next address or DNS record.
   */
  address?: string;
  /**
   * A bearer token. The default is `QUEUEBOX_TOKEN`. A callback should cache its result: it runs
   * for each producer request, and once per second while the client claims or holds messages.
   */
  token?: string | (() => string | Promise<string>);
  /** Uses TLS for loopback addresses too. Other addresses use TLS unless `insecure` is set. */
  tls?: boolean;
  /** Uses plaintext for every address. Tokens and payloads are then unencrypted. */
  insecure?: boolean;
  /** A PEM file of CAs to trust instead of the defaults of Node.js. It implies `tls`. */
  caFile?: string;
  /** A PEM client certificate, which is read once. It requires `keyFile` and implies `tls`. */
  certFile?: string;
  /** The PEM private key of `certFile`. */
  keyFile?: string;
  /** The time limit of an enqueue or cancel, including retries. The default is 10 seconds. */
  timeoutMs?: number;
  /** The name that operators see. The default is the host name, process id and a random suffix. */
  workerId?: string;
  /** The default logger writes to stderr. */
  logger?: Logger;
  /** See `@queuebox/client/otel`. */
  tracer?: Tracer;
  /**
   * Where `@queuebox/client/sql` finds QueueBox: a schema on PostgreSQL and SQL Server (by default
   * `queuebox`), or a database on MySQL (by default the connection's).
   */
  sqlSchema?: string;
}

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
  /** @internal True for a TestClient. */
  readonly offline: boolean = false;
  /** The server addresses, with ports and separated by commas. */
  readonly address: string;
  /** The time limit of a request, including retries. */
  readonly timeoutMs: number;
  /** The name under which this client claims messages. */
  readonly workerId: string;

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
      workerId: v.name,
      logger: v.having("a Logger", "info", "warn", "error"),
      tracer: v.having("a Tracer from @queuebox/client/otel", ...Object.keys(noTracer)),
      sqlSchema: v.identifier,
    });
    const config = resolveConfig(options);
    this.address = config.servers.map((server) => server.address).join(",");
    this.timeoutMs = config.timeoutMs;
    this.workerId = options.workerId ?? `${hostname()}-${process.pid}-${randomUUID().slice(0, 8)}`;
    this.tracer = options.tracer ?? noTracer;
    this.sqlSchema = options.sqlSchema;
    this.log = logTo(options.logger);
    this.connection = new Connection(
      config,
      typeof options.token === "function" ? options.token : () => "",
    );
    this.thread = new LeaseThread(this, config);
  }

  /**
   * Returns a typed reference to a queue, without contacting the server. Handlers receive `Data`
   * and return `Result`. Producers pass `Input`, which differs only if a schema transforms it.
   */
  queue<Data = unknown, Result = unknown, Input = Data>(
    name: string,
    options: QueueOptions<Data, Result, Input> = {},
  ): Queue<Data, Result, Input> {
    return new Queue(this, name, options);
  }

  /**
   * Closes the connections and stops the lease thread. Stop workers first: requests in progress
   * fail, and unsettled messages are redelivered only after their leases expire.
   */
  async close(): Promise<void> {
    this.connection.close();
    await this.thread.close();
  }

  /** @internal */
  async send(
    messages: Outgoing[],
    batch: boolean,
    signal?: AbortSignal,
  ): Promise<{ messageId: string; duplicate: boolean }[]> {
    const requests = messages.map((message) => toRequest(message, this.tracer));
    const options = { idempotent: requests.every((request) => request.idempotencyKey), signal };
    const { enqueue, batchEnqueue } = ProducerService.method;
    const responses = batch
      ? (await this.connection.call(batchEnqueue, () => ({ requests }), options)).responses
      : [await this.connection.call(enqueue, () => requests[0]!, options)];
    if (responses.length === requests.length && responses.every((r) => r.messageId))
      return responses;
    throw new QueueBoxError({
      code: "INTERNAL",
      outcomeUnknown: true,
      message: `${this.address} did not return an id for each message; check that it is a QueueBox server`,
    });
  }
}
