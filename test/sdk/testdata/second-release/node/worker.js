import { Worker } from "@queuebox/client";
import { close, ship } from "./orders.js";
import { client, orders, receipts } from "./queue.js";
import { sendReceipt } from "./release.js";

await new Worker(client).handle(orders, ship).handle(receipts, sendReceipt).run();
await close();
