import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { build } from "esbuild";
import { cleanUp, createDatabase, directory, needs, node, startServer } from "./support.js";

const env = { QUEUEBOX_SERVER: await startServer() };
const evaluate = (source: string) => node(["--input-type=module", "--eval", source], env);

// The program never closes its client, so each test also shows that the process exits by itself.
const hello = `
  import { Client, Worker } from "@queuebox/client";
  const client = new Client({ token: () => "" });
  const queue = client.queue<string, string>("greetings");
  const worker = new Worker(client).handle(queue, (job) => "Hello, " + job.data);
  worker.start().then(async () => {
    console.log(await (await queue.enqueue("Ada")).result());
    await worker.stop();
  });
  // @ts-expect-error The payload must be a string.
  () => queue.enqueue(1);
  // @ts-expect-error The result must be a string.
  () => worker.handle(queue, () => 1);`;

const readme = [...readFileSync("README.md", "utf8").matchAll(/^```ts\n(.*?)^```/gms)]
  .map((match) => match[1])
  .join("");

// Files inside the package can import it by name.
const programs = ".build/programs";
const sources = { "hello.mts": hello, "hello.cts": hello, "readme.mts": readme };
mkdirSync(programs, { recursive: true });
for (const [name, source] of Object.entries(sources)) writeFileSync(`${programs}/${name}`, source);

test("ESM and CommonJS programs pass the type checker and run", async () => {
  const files = Object.keys(sources).map((name) => `${programs}/${name}`);
  const flags = "--strict --module node16 --lib es2022 --types node --skipDefaultLibCheck".split(
    " ",
  );
  await node(["node_modules/typescript/bin/tsc", ...flags, ...files]);
  assert.equal(await node([`${programs}/hello.mjs`], env), "Hello, Ada\n");
  assert.equal(await node([`${programs}/hello.cjs`], env), "Hello, Ada\n");
});

for (const format of ["esm", "cjs"] as const) {
  test(`a minified ${format} bundle runs without node_modules`, async () => {
    const outfile = `${directory}/bundle.${format === "esm" ? "mjs" : "cjs"}`;
    await build({
      entryPoints: [`${programs}/hello.mts`],
      platform: "node",
      bundle: true,
      minify: true,
      format,
      outfile,
    });
    assert.equal(await node([outfile], env, directory), "Hello, Ada\n");
  });
}

test("a script exits after failed and successful requests", async () => {
  const output = await evaluate(`
    import { Client } from "@queuebox/client";
    const print = (error) => console.log(error.reason ?? error.code, error.outcomeUnknown);
    await new Client({ address: "127.0.0.1:1", timeoutMs: 200 }).queue("q").enqueue(1).catch(print);
    const queue = new Client({ timeoutMs: 600_000 }).queue("script");
    await queue.enqueue("x".repeat(20 << 20)).catch(print);
    await queue.enqueue(1);
    for (const claim of await queue.claim()) console.log(await claim.complete());`);
  assert.equal(output, "UNAVAILABLE false\nPAYLOAD_TOO_LARGE false\nCOMPLETED\n");
});

test("a script can enqueue before its exit, and learns that it cannot during it", async () => {
  const output = await evaluate(`
    import { Client } from "@queuebox/client";
    const queue = new Client({ logger: console }).queue("exit");
    console.error = console.log;
    process.once("beforeExit", async () => console.log((await queue.enqueue(1)).duplicate));
    process.once("exit", () => queue.enqueue(2));`);
  assert.match(output, /^false\n.*use "beforeExit" instead\n$/);
});

test("a worker runs in a worker thread and in a cluster", async () => {
  writeFileSync(
    `${programs}/hosts.mjs`,
    `
    import cluster from "node:cluster";
    import { isMainThread, Worker } from "node:worker_threads";
    if (cluster.isPrimary && isMainThread) new Worker(new URL(import.meta.url)).on("exit", () => cluster.fork());
    else await import("./hosted.js");
    process.channel?.unref();`,
  );
  await build({ entryPoints: { hosted: `${programs}/hello.mts` }, outdir: programs });
  assert.equal(await node([`${programs}/hosts.mjs`], env), "Hello, Ada\n".repeat(2));
});

test("the README examples print what their comments say", needs("postgres"), async () => {
  const DATABASE_URL = await createDatabase("postgres");
  const QUEUEBOX_SERVER = await startServer(DATABASE_URL);
  writeFileSync(`${programs}/ca.crt`, rootCertificates[0]!);
  await build({ entryPoints: [`${programs}/readme.mts`], outdir: programs });
  const lines = (await node(["readme.js"], { DATABASE_URL, QUEUEBOX_SERVER }, programs))
    .trim()
    .split("\n");
  assert.deepEqual(new Set(lines), new Set(readme.match(/(?<=\/\/ prints ).*/g)));
});

test("clean up", cleanUp);
