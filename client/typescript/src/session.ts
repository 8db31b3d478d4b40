import { lookup } from "node:dns";
import type { SecureClientSessionOptions } from "node:http2";
import type { LookupFunction } from "node:net";
import type { Transport } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { within } from "./async.js";
import { readTls, type Config } from "./config.js";

const connectTimeoutMs = 4000;

/** An HTTP/2 connection to one server. While it is idle, it does not keep the process alive. */
export class Session {
  readonly transport: Transport;
  /** The number of RPCs in progress. */
  calls = 0;
  readonly #config: Config;
  readonly #manager: Http2SessionManager;
  readonly #implicitTls: boolean;
  readonly #options: SecureClientSessionOptions;

  /** Successive values of `turn` rotate through the servers, and then through their DNS records. */
  constructor(config: Config, turn: number) {
    this.#config = config;
    const { servers } = config;
    const { url: baseUrl, implicitTls } = servers[turn % servers.length]!;
    this.#implicitTls = implicitTls;
    this.#options = {
      lookup: rotatedLookup(Math.floor(turn / servers.length)),
      maxSessionMemory: 4096, // In megabytes. With the default of 10, large batches reset streams.
    };

    this.#manager = new SessionManager(
      baseUrl,
      // Pings detect a server that has moved. It refuses more than one every 5 seconds.
      { pingIntervalMs: 5500, pingTimeoutMs: 3000 },
      this.#options,
    );
    this.transport = createGrpcTransport({
      baseUrl,
      sessionManager: this.#manager,
      acceptCompression: [],
    });
  }

  async connect(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    if (["closed", "error"].includes(this.#manager.state())) this.#loadTls();
    const state = await within(
      this.#manager.connect(),
      Math.min(timeoutMs, connectTimeoutMs),
      signal,
    );
    if (state !== "error") return;

    const error = this.#manager.error() as Error & { code?: unknown; cause?: { code?: unknown } };
    const handshake = /^(ERR_SSL_(?!.*ALERT)|EPROTO|ECONNRESET)/.test(
      String(error.cause?.code ?? error.code),
    );
    if (!handshake || !this.#implicitTls) throw error;
    throw new Error(
      "the TLS handshake failed; TLS is the default for an address that is not loopback, so set QUEUEBOX_SERVER_PLAINTEXT=true if the server has no TLS",
    );
  }

  close(): void {
    // The manager would reconnect if the abort interrupted a ping.
    this.#options.createConnection = () => {
      throw new Error("the session is closed");
    };
    this.#manager.abort();
  }

  /** Reads the TLS files into the options, which the manager uses for each new connection. */
  #loadTls(): void {
    try {
      this.#config.tls = readTls(this.#config.tlsFiles);
    } catch {
      // The previous contents apply while a file is being replaced.
    }
    Object.assign(this.#options, this.#config.tls);
  }
}

/**
 * Node.js emits a connection's error after those of its streams. The base class may have removed its
 * listener by then, which would make the error an uncaught exception.
 */
class SessionManager extends Http2SessionManager {
  override async request(...args: Parameters<Http2SessionManager["request"]>) {
    const stream = await super.request(...args);
    if (stream.session?.listenerCount("error", ignore) === 0) stream.session.on("error", ignore);
    return stream;
  }
}

function ignore(): void {}

function rotatedLookup(turn: number): LookupFunction {
  return (host, options, callback) => {
    lookup(host, { ...options, all: true }, (error, records) => {
      if (error) return callback(error, []);
      records.push(...records.splice(0, turn % records.length));
      if (options.all) callback(null, records);
      else callback(null, records[0]!.address, records[0]!.family);
    });
  };
}
