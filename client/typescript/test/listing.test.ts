// Listing and repair (K22), in the cases that the conformance scenarios cannot show.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { create } from "@bufbuild/protobuf";
import { runHandler, TestClient } from "@queuebox/client/testing";
import * as v from "valibot";
import { ListMessagesResponseSchema } from "../src/gen/queuebox/v1/admin_service_pb.js";
import type { MessageStatus } from "../src/gen/queuebox/v1/message_pb.js";
import { cleanUp, connect, startServer } from "./support.js";

const address = await startServer();
const offline = new TestClient().queue("q");
const calls = ["listMessages", "redrive", "purge"] as const;

test("a forgotten, misspelled or mistyped condition is refused", async () => {
  const cases: [string, object][] = [
    ["ids", { ids: "17" }],
    ["ids", { ids: [undefined] }],
    ["ids", { ids: [""] }],
    ["ids", { ids: new Array(1) }],
    ["statuses", { statuses: "DEAD" }],
    ["statuses", { statuses: ["dead"] }],
    ["statuses", { statuses: ["UNSPECIFIED"] }],
    ["statuses", { statuses: [8] }],
    ["attributes", { attributes: { tenant: undefined } }],
    ["attributes", { attributes: new Map([["tenant", "acme"]]) }],
    ["group", { group: undefined }],
    ["all", { all: "false" }],
  ];
  for (const value of [undefined, null]) {
    cases.push(["ordering_key", { orderingKey: value }], ["group_key", { groupKey: value }]);
    for (const name of ["ids", "statuses", "attributes", "all"])
      cases.push([name, { [name]: value }]);
  }

  for (const call of calls) {
    for (const [field, condition] of cases) {
      const refusal = { code: "INVALID_ARGUMENT", field };
      await assert.rejects(offline[call]({ ids: ["1"], ...condition }), refusal);
    }
  }
  assert.throws(() => offline.task(""), { field: "task" });
});

test("a test client refuses a listing and a repair", async () => {
  for (const call of calls) {
    await assert.rejects(offline[call]({ ids: ["1"] }), { code: "CANCELLED" });
  }
});

test("a listed message can be logged, serialized and copied, with or without data", async () => {
  const { client, queue } = connect(address);
  await queue.enqueueBatch([{ data: "not a number" }, { data: 2 }]);
  const doubled = v.transformAsync((n: number) => Promise.resolve(2 * n));
  const typed = client.queue(queue.name, { schema: v.pipeAsync(v.number(), doubled) });

  const [valid, invalid] = (await typed.listMessages({ includeData: true })).messages;
  const [unfetched] = (await typed.listMessages({ pageToken: null })).messages;
  assert.equal({ ...valid! }.data, 4);
  assert.match(JSON.stringify(valid), /"data":4/);
  assert.match(inspect(valid), /data: 4/);

  assert.throws(() => invalid!.data, { code: "INVALID_ARGUMENT", field: "payload" });
  assert.throws(() => unfetched!.data, { code: "INVALID_ARGUMENT", field: "include_data" });
  for (const message of [invalid!, unfetched!]) {
    for (const text of [inspect(message), JSON.stringify(message), inspect({ ...message })]) {
      assert.match(text, /READY/);
      assert.doesNotMatch(text, /data/);
    }
  }

  const run = await runHandler(offline, () => invalid!.data, 1);
  assert.deepEqual([run.outcome, run.reasonCode], ["retry", undefined], "it is an ordinary error");
});

test("an unknown status does not fail the page", async (t) => {
  const { client, queue } = connect(address);
  const page = create(ListMessagesResponseSchema, { messages: [{ status: 99 as MessageStatus }] });
  const { connection } = client as unknown as { connection: { call(): unknown } };
  t.mock.method(connection, "call", () => page);
  assert.equal((await queue.listMessages()).messages[0]!.status, "99");
});

test("clean up", cleanUp);
