// pg-boss's worker with a no-op handler. See sdkworker.go for the protocol.
import { createInterface } from "node:readline";
import { PgBoss } from "pg-boss";

const [loops, concurrency, backlog] = process.argv.slice(2).map(Number);
// burstWhenBatchFull makes each loop fetch again at once instead of waiting for its polling interval.
const options = { localConcurrency: loops, batchSize: concurrency, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 };
const boss = new PgBoss({ connectionString: process.env.DATABASE_URL, max: loops + 4 });
let handled = 0;

for await (const command of createInterface({ input: process.stdin })) {
  if (command === "resume") {
    if (handled === 0) await boss.start();
    await boss.work("bench", options, async (jobs) => {
      for (const _ of jobs) if (++handled % backlog <= 1) console.log("handled");
    });
  } else {
    await boss.offWork("bench", { wait: true });
    gc();
    console.log(String(process.memoryUsage().heapUsed));
  }
}
process.exit();
