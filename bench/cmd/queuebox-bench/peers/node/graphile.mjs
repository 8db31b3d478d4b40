// graphile-worker: jobs are added by addJobs in batches of 1000 and run in this process.
import { makeWorkerUtils, run, Logger } from "graphile-worker";
import { Balance, Meter, body, fail, measure, spec } from "./meter.mjs";

const batch = 1000;
const quiet = new Logger(() => () => {});
const worker = {
  connectionString: spec.database,
  // The graphile-worker documentation recommends 24 concurrent jobs and a pool of 25.
  concurrentJobs: 24,
  maxPoolSize: 25,
  localQueue: { size: 500 },
  completeJobBatchDelay: 0,
  failJobBatchDelay: 0,
};
const utils = await makeWorkerUtils({ connectionString: spec.database, maxPoolSize: 4, logger: quiet });

const add = (n) => utils.addJobs(Array.from({ length: n }, () => ({ identifier: "bench", payload: { body: body() } })));

async function fill(n) {
  for (; n > 0; n -= batch) await add(Math.min(n, batch));
}

async function serve(task, completed) {
  const runner = await run({ preset: { worker }, taskList: { bench: task }, logger: quiet, noHandleSignals: true });
  // This event fires after the job's completion is written.
  runner.events.on("job:complete", completed);
  return runner;
}

async function cycle() {
  const meter = new Meter();
  const balance = new Balance(8 * batch);
  const produce = async () => {
    for (;;) {
      await balance.room.acquire(batch);
      const start = performance.now();
      await add(batch);
      meter.took("enqueue", start);
      balance.tokens.release(batch);
    }
  };

  await serve(
    () => balance.tokens.acquire(1),
    () => {
      meter.done(1);
      balance.room.release(1);
    },
  );

  for (let i = 0; i < 2; i++) produce().catch(fail);
  await measure(meter);
  process.exit(0); // running jobs stay locked, but the backlog suffices for the next measurement
}

try {
  await utils.migrate();
  if (spec.do === "fill") {
    await fill(spec.count);
    process.exit(0);
  }
  await cycle();
} catch (error) {
  fail(error);
}
