import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { after, test } from "node:test";
import { recordEnqueues, runHandler } from "@queuebox/client/testing";
import pg from "pg";
import { client, orders } from "./queue.js";

const enqueued = recordEnqueues(client);

// The application reads these variables when it is imported, and then uses a new database.
const admin = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await admin.query("DROP DATABASE IF EXISTS shop_test");
await admin.query("CREATE DATABASE shop_test");
await admin.end();
process.env.DATABASE_URL = Object.assign(new URL(process.env.DATABASE_URL), { pathname: "shop_test" }).href;
process.env.PORT = "0";
execFileSync(process.execPath, ["setup.js"]);

const { close, ship } = await import("./orders.js");
const { default: server } = await import("./web.js");
if (!server.listening) await once(server, "listening");
const db = new pg.Pool({ connectionString: process.env.DATABASE_URL });
after(() => Promise.all([server.close(), close(), db.end()]));

test("an order enqueues a message", async () => {
  const response = await fetch(`http://127.0.0.1:${server.address().port}/orders`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ item: "tea" }),
  });
  const { id } = await response.json();
  assert.deepEqual(enqueued, [{ queue: "orders", data: { id }, options: {} }]);
});

test("the handler ships the order", async () => {
  const { outcome } = await runHandler(orders, ship, { id: 7 });
  assert.equal(outcome, "complete");
  const { rows } = await db.query("SELECT order_id FROM shipments");
  assert.deepEqual(rows, [{ order_id: 7 }]);
});
