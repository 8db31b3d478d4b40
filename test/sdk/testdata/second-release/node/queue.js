import { Client } from "@queuebox/client";

export const client = new Client();
export const orders = client.queue("orders", { settings: { maxAttempts: 7 } });
export const receipts = orders.task("receipt");
