// pg-boss in the production profile. The job id is the idempotency key.
import { PgBoss } from "pg-boss";
import { fail, spec } from "./meter.mjs";
import { profile, run } from "./production.mjs";

// Polling gives large batches. Notifications give low latency.
const notify = Boolean(spec.rate);

await run(async (handle) => {
  const boss = new PgBoss({ connectionString: spec.database, max: 20, useListenNotify: notify });
  boss.on("error", fail);
  await boss.start();
  await Promise.all(profile.queues.map((name) => boss.createQueue(name, { notify, retryDelay: profile.retryDelay / 1e9 })));

  const options = {
    batchSize: profile.handlers,
    burstWhenBatchFull: true,
    pollingIntervalSeconds: 0.5,
    notifyPollingIntervalSeconds: 0.5,
    perJobResults: true,
  };
  for (const name of profile.queues) {
    await boss.work(name, options, async (jobs) =>
      jobs.map((job) => ({ id: job.id, status: handle(job.data, job.retryCount + 1) ? "completed" : "failed" })),
    );
  }

  return {
    enqueue: (queue, event) => boss.send(profile.queues[queue], event, { id: event.key }),
    stop: () => boss.stop(),
  };
}).catch(fail);
