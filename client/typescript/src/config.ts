import { readFileSync } from "node:fs";
import { createSecureContext } from "node:tls";
import { errorText } from "./errors.js";
import type { Log, Logger } from "./logger.js";
import type { Tracer } from "./tracer.js";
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

/** The settings of a Client that its claims and transactions need. */
export interface Context {
  readonly workerId: string;
  readonly tracer: Tracer;
  readonly log: Log;
  readonly sqlSchema: string | undefined;
}

/** Connection settings with defaults applied. They can be sent to another thread. */
export interface Config {
  servers: { address: string; url: string }[];
  tls: { ca?: string; cert?: string; key?: string };
  timeoutMs: number;
  /** Absent if a callback supplies the token. Empty if there is no token. */
  token?: string;
}

// The Headers class would quote an invalid token in its error message.
export const tokenRule = v.rule(
  "a string of printable ASCII characters",
  (token) => typeof token === "string" && /^[ -~]*$/.test(token.trim()),
);

export function resolveConfig(options: ClientOptions): Config {
  const tls = readTlsFiles(options);
  const forceTls = options.tls || Object.keys(tls).length > 0;
  if (forceTls && options.insecure)
    throw v.invalid("insecure", "cannot be combined with TLS options");
  const addresses = options.address ?? (process.env.QUEUEBOX_SERVER || "127.0.0.1");
  const servers = addresses.split(",").map((entry) => {
    const { address, loopback } = parseAddress(entry.trim());
    const secure = forceTls || !(loopback || options.insecure);
    return { address, url: `${secure ? "https" : "http"}://${address}` };
  });
  const config = { servers, tls, timeoutMs: options.timeoutMs ?? 10_000 };
  const token = options.token ?? process.env.QUEUEBOX_TOKEN ?? "";
  if (typeof token === "function") return config;
  v.check("token", token, tokenRule);
  return { ...config, token };
}

function parseAddress(entry: string): { address: string; loopback: boolean } {
  const [, host, port = "7420"] = /^([\w.-]+|\[[\da-f:.]+\])(?::(\d+))?$/i.exec(entry) ?? [];
  const address = `${host}:${port}`;
  if (!host || !URL.canParse(`http://${address}`)) {
    throw v.invalid("address", `must be HOST, HOST:PORT or [IPV6]:PORT (got "${entry}")`);
  }
  return { address, loopback: /^(localhost|127(\.\d+){3}|\[::1\])$/i.test(host) };
}

function readTlsFiles(options: ClientOptions): Config["tls"] {
  if (options.certFile && !options.keyFile) throw v.invalid("keyFile", "is required with certFile");
  if (options.keyFile && !options.certFile) throw v.invalid("certFile", "is required with keyFile");
  const tls: Config["tls"] = {};
  for (const kind of ["ca", "cert", "key"] as const) {
    const path = options[`${kind}File`];
    if (!path) continue;
    try {
      tls[kind] = readFileSync(path, "utf8");
      if (!tls[kind].includes("-----BEGIN ")) throw new Error("the file is not in PEM format");
      createSecureContext(tls);
    } catch (error) {
      throw v.invalid(`${kind}File`, `"${path}" cannot be loaded: ${errorText(error)}`);
    }
  }
  return tls;
}
