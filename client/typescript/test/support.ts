import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { promisify } from "node:util";
import { Client, type ClientOptions, type Job } from "@queuebox/client";
import { fromMysql2, fromPg } from "@queuebox/client/sql";
import mysql from "mysql2/promise";
import pg from "pg";

/** Limits waits that end only if the code under test works. */
export const hang = { timeoutMs: 60_000 };
export const serverBinary = process.env.QUEUEBOX_TEST_SERVER_BIN ?? "";
export const directory = mkdtempSync(join(tmpdir(), "queuebox-"));

type Engine = "postgres" | "mysql";
const variableOf = (engine: Engine) => `QUEUEBOX_TEST_${engine.toUpperCase()}`;
export const needs = (engine: Engine) => ({
  skip: !process.env[variableOf(engine)] && `set ${variableOf(engine)}`,
});

/** Functions that run in reverse order after the last test of the file. */
export const cleanups: (() => unknown)[] = [() => rmSync(directory, { recursive: true })];
after(cleanUp);

/** Make it a file's last test: early Node.js 20 runs `after` only once the servers have stopped. */
export async function cleanUp(): Promise<void> {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
}

/** Starts a server and returns its address. */
export function startServer(
  storage = `sqlite://${directory}/${randomUUID()}.db`,
  ...args: string[]
): Promise<string> {
  assert.ok(serverBinary, "set QUEUEBOX_TEST_SERVER_BIN to the server executable");
  const listen = ["--listen=127.0.0.1:0", "--http-listen=off", "--metrics-listen=127.0.0.1:0"];
  const server = spawn(
    serverBinary,
    [`--storage=${storage}`, "--auto-migrate", ...listen, ...args],
    { env: {} },
  );
  const exited = once(server, "exit");
  cleanups.push(() => server.kill("SIGKILL") && exited);
  return new Promise((resolve, reject) => {
    let output = "";
    const read = (chunk: Buffer) => {
      output += chunk.toString();
      const address = /gRPC +(\S+) /.exec(output)?.[1];
      if (address && output.includes("msg=ready")) resolve(address);
    };
    server.stdout.on("data", read);
    server.stderr.on("data", read);
    exited.then(() => reject(new Error(output)), reject);
  });
}

/** Creates QueueBox's tables and routines without starting a server. */
export async function migrate(storage: string): Promise<void> {
  await promisify(execFile)(serverBinary, ["migrate", `--storage=${storage}`], { env: {} });
}

export function connect(address: string, options: ClientOptions = {}) {
  const logs: string[] = [];
  const log = (line: string) => logs.push(line);
  const client = new Client({
    address,
    logger: { info: log, warn: log, error: log },
    ...hang,
    ...options,
  });
  cleanups.push(() => client.close());
  return { client, logs, queue: client.queue(randomUUID()) };
}

/** Connects to the PostgreSQL or MySQL database at a storage URL. */
export async function connectDatabase(url: string) {
  let db: pg.Client | mysql.Connection;
  if (url.startsWith("mysql:")) {
    db = await mysql.createConnection({ uri: url.split("?")[0], multipleStatements: true });
  } else {
    db = new pg.Client(url);
    await db.connect();
  }
  cleanups.push(() => db.end());
  const session: { query(sql: string): Promise<unknown> } = db;
  return {
    db: db instanceof pg.Client ? fromPg(db) : fromMysql2(db),
    /** Runs statements, and returns the rows if there is only one. */
    sql: async (text: string) => {
      const result = await session.query(text);
      return (Array.isArray(result) ? result[0] : (result as pg.QueryResult).rows) as unknown;
    },
  };
}

/** Creates an empty database and returns its URL. */
export async function createDatabase(engine: Engine): Promise<string> {
  const url = new URL(process.env[variableOf(engine)]!);
  const { sql } = await connectDatabase(url.href);
  const name = `typescript_${randomUUID().slice(0, 8)}`;
  await sql(`CREATE DATABASE ${name}`);
  cleanups.push(() => sql(`DROP DATABASE ${name} ${engine === "postgres" ? "WITH (FORCE)" : ""}`));
  url.pathname = name;
  return url.href;
}

/** Runs Node.js and returns its output. It fails unless the process exits by itself with status 0. */
export async function node(
  args: string[],
  env: NodeJS.ProcessEnv = {},
  cwd?: string,
): Promise<string> {
  // The type checker can need more than a minute on a busy machine.
  const options = { env, cwd, timeout: 4 * hang.timeoutMs, killSignal: "SIGKILL" as const };
  return (await promisify(execFile)(process.execPath, args, options)).stdout;
}

export async function aborted({ signal }: Job): Promise<void> {
  if (!signal.aborted) await once(signal, "abort", { signal: AbortSignal.timeout(hang.timeoutMs) });
}
