import { Worker } from "@queuebox/client";
import { close, ship } from "./orders.js";
import { client, orders } from "./queue.js";

// After SIGTERM, run() waits for the running jobs. Close the database only then.
await new Worker(client).handle(orders, ship).run();
await close();
