import { readFileSync } from "node:fs";
import { createSecureContext } from "node:tls";
import type { ClientOptions } from "./client.js";
import { errorText } from "./errors.js";
import * as v from "./validate.js";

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
