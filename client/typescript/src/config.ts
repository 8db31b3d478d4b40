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
   * A bearer token. The default is the current content of `QUEUEBOX_TOKEN_FILE`, or else
   * `QUEUEBOX_TOKEN`. A callback should cache its result: it runs for each producer request, and
   * once per second while the client claims or holds messages.
   */
  token?: string | (() => string | Promise<string>);
  /** Uses TLS for loopback addresses too. The default is `QUEUEBOX_SERVER_TLS`. */
  tls?: boolean;
  /** Uses no encryption, even beyond loopback. The default is `QUEUEBOX_SERVER_PLAINTEXT`. */
  insecure?: boolean;
  /** A PEM file of the only CAs to trust. It implies `tls`. The default is `QUEUEBOX_CA_CERT`. */
  caFile?: string;
  /**
   * A PEM client certificate. It implies `tls`. The default is `QUEUEBOX_CLIENT_CERT`. All three
   * files are read again after a failed connection.
   */
  certFile?: string;
  /** The PEM private key of `certFile`. The default is `QUEUEBOX_CLIENT_KEY`. */
  keyFile?: string;
  /**
   * The time limit of an enqueue or cancel, including retries. The default is 10 seconds. Up to 2
   * minutes in which the event loop is blocked do not count.
   */
  timeoutMs?: number;
  /**
   * Gives a message without an idempotency key a random one, so that its enqueue can be retried
   * after a lost response. The default is true. Bulk producers are faster without keys.
   */
  generateKeys?: boolean;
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
  servers: { address: string; url: string; implicitTls: boolean }[];
  tls: { ca?: string; cert?: string; key?: string };
  /** Where `tls` comes from. `source` is the option or variable that names the file. */
  tlsFiles: { kind: keyof Config["tls"]; source: string; path: string }[];
  timeoutMs: number;
  /** Absent if a callback supplies the token. Empty if there is no token. */
  token?: string;
  tokenFile?: string;
}

// The Headers class would quote an invalid token in its error message.
export const tokenRule = v.rule(
  "a string of printable ASCII characters",
  (token) => typeof token === "string" && /^[ -~]*$/.test(token.trim()),
);

const variables = {
  address: "QUEUEBOX_SERVER",
  token: "QUEUEBOX_TOKEN",
  tls: "QUEUEBOX_SERVER_TLS",
  insecure: "QUEUEBOX_SERVER_PLAINTEXT",
  caFile: "QUEUEBOX_CA_CERT",
  certFile: "QUEUEBOX_CLIENT_CERT",
  keyFile: "QUEUEBOX_CLIENT_KEY",
};

/** Combines the options with the environment. An error names the option or variable at fault. */
export function resolveConfig(options: ClientOptions, env = process.env): Config {
  type Name = keyof typeof variables;
  const source = (name: Name) => (options[name] === undefined ? variables[name] : name);
  // An option that selects the transport also overrides the variables that select the other one.
  const secureOptions = ["tls", "caFile", "certFile", "keyFile"] as const;
  const ignored: readonly Name[] = options.insecure
    ? secureOptions
    : secureOptions.some((name) => options[name])
      ? ["insecure"]
      : [];
  const get = (name: Exclude<Name, "token">) =>
    String(options[name] ?? (ignored.includes(name) ? "" : (env[variables[name]] ?? "")));
  const flag = (name: "tls" | "insecure") => {
    if (/^(true|1|yes|false|0|no|)$/i.test(get(name))) return /^[t1y]/i.test(get(name));
    throw v.invalid(source(name), `must be true or false (got "${get(name)}")`);
  };

  if (!get("certFile") !== !get("keyFile")) {
    const [given, missing] = get("certFile")
      ? (["certFile", "keyFile"] as const)
      : (["keyFile", "certFile"] as const);
    throw v.invalid(
      options[given] ? missing : variables[missing],
      `is required with ${source(given)}`,
    );
  }

  const tlsFiles = (["ca", "cert", "key"] as const)
    .map((kind) => ({ kind, source: source(`${kind}File`), path: get(`${kind}File`) }))
    .filter(({ path }) => path);
  const tls = readTls(tlsFiles);
  const secure = secureOptions.find((name) => (name === "tls" ? flag(name) : get(name)));
  const insecure = flag("insecure");
  if (secure && insecure)
    throw v.invalid(source("insecure"), `cannot be combined with ${source(secure)}`);

  const servers = (get("address") || "127.0.0.1").split(",").map((entry) => {
    const { address, loopback } = parseAddress(source("address"), entry.trim());
    const implicitTls = !(secure || loopback || insecure);
    return {
      address,
      url: `${secure || implicitTls ? "https" : "http"}://${address}`,
      implicitTls,
    };
  });

  const config = { servers, tls, tlsFiles, timeoutMs: options.timeoutMs ?? 10_000 };
  const tokenFile = options.token === undefined && env.QUEUEBOX_TOKEN_FILE;
  if (tokenFile) return { ...config, tokenFile, token: readToken(tokenFile) };
  const token = options.token ?? env.QUEUEBOX_TOKEN ?? "";
  if (typeof token === "function") return config;
  v.check(source("token"), token, tokenRule);
  return { ...config, token };
}

export function readTls(files: Config["tlsFiles"]): Config["tls"] {
  const tls: Config["tls"] = {};
  for (const { kind, source, path } of files) {
    load(source, path, (text) => {
      if (!/-----BEGIN .*-----END /s.test(text)) throw new Error("the file is not in PEM format");
      createSecureContext(Object.assign(tls, { [kind]: text }));
    });
  }
  return tls;
}

export function readToken(path: string): string {
  return load("QUEUEBOX_TOKEN_FILE", path, (text) => {
    if (!text.trim() || tokenRule(text)) throw new Error("the file does not hold one token");
  });
}

function parseAddress(source: string, entry: string): { address: string; loopback: boolean } {
  const [, host, port = "7420"] = /^([\w.-]+|\[[\da-f:.]+\])(?::(\d+))?$/i.exec(entry) ?? [];
  const address = `${host}:${port}`;
  if (!host || !URL.canParse(`http://${address}`)) {
    throw v.invalid(source, `must be HOST, HOST:PORT or [IPV6]:PORT (got "${entry}")`);
  }
  return { address, loopback: /^(localhost|127(\.\d+){3}|\[::1\])$/i.test(host) };
}

function load(source: string, path: string, check: (text: string) => void): string {
  try {
    const text = readFileSync(path, "utf8");
    check(text);
    return text;
  } catch (error) {
    throw v.invalid(source, `"${path}" cannot be loaded: ${errorText(error)}`);
  }
}
