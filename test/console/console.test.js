// Drives the console in Chromium and checks each effect through the API. Run `make test SUITE=console`.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import http from "node:http";
import net from "node:net";
import { after, describe, test } from "node:test";
import { assertNoOverflow, button, eventually, field, follow, link, listen, open, poll, region, review, row, Server, shows, shutDown, url } from "./support.js";
import { singleSignOn } from "./single-sign-on.js";

const HOUR_MS = 3_600_000;
const main = (page) => page.getByRole("main");
const heading = (page) => page.getByRole("heading", { level: 1 });
const short = (id) => id.slice(-8);
const checkbox = (page, id) => field(page, `Select message ${short(id)}`);
const listed = (page) => page.getByRole("rowheader").getByRole("link").evaluateAll((links) => links.map((a) => new URL(a.href).searchParams.get("id")));

/** Reloads a page until it shows text that comes from the server's cached summaries. */
const reloadUntil = (locator, hasText) => eventually(async () => {
  if (await locator.filter({ hasText }).count()) return;
  await locator.page().reload();
  assert(await locator.filter({ hasText }).count(), `${locator} does not show ${hasText}:\n${await main(locator.page()).innerText()}`);
});

/** Confirms a bulk operation. The question includes the count of the dry run. */
async function confirm(page, question, result) {
  assert.equal(await heading(page).innerText(), `${question}?`);
  await follow(button(page, question));
  await shows(page.getByRole("status"), result);
}

// Most tests share the first server, and each uses its own queues. The second has no authentication.
const [server, crowded] = await Promise.all([Server.start({ auth: true }), Server.start()]);
const observer = await server.addUser("olivia", "observer:*");

// Some causes are reported only after 10 seconds, so they are set up before the other tests run.
// The healthy queues fill the first page, and their names sort first.
for (let i = 10; i < 40; i++) await crowded.queue(`healthy-${i}`);
const target = await crowded.queue("target"); // of cross-origin requests
const stuck = {};
for (const [name, settings, ready, running, fields] of [
  ["paused", {}, 1, 0],
  ["no-workers", {}, 1, 0],
  ["busy", {}, 2, 1],
  ["long-running", { defaultLeaseMs: 20, minLeaseMs: 20 }, 1, 1],
  ["key-running", { defaultLeaseMs: 20, minLeaseMs: 20 }, 2, 1, { orderingKey: "k" }],
  ["key-delayed", {}, 2, 1, { orderingKey: "k" }],
  ["key-dead", { orderingMode: "ORDERING_MODE_BLOCK_ON_DEAD" }, 2, 1, { orderingKey: "k" }],
  ["in-flight", { maxInFlight: 1 }, 2, 1],
  ["rate", { maxClaimsPerSecond: 0.001 }, 2, 1],
  ["full", { maxMessages: 1 }, 1, 1],
]) {
  const q = (stuck[name] = await crowded.queue(`stuck-${name}`, settings));
  await q.enqueue(ready, fields);
  q.claims = running ? await q.claim(running, { leaseMs: 600_000 }) : [];
}
await stuck.paused.call("Admin/PauseQueue");
await stuck["key-delayed"].settle(stuck["key-delayed"].claims, "retry", { delayMs: HOUR_MS });
await stuck["key-dead"].settle(stuck["key-dead"].claims, "deadLetter");

// Two replicas share the traffic of a queue, including failures that nobody watches.
const pastFailure = await (async () => {
  const writer = await Server.start();
  const reader = await Server.start({ storage: `sqlite://${writer.options.cwd}/queuebox.db` });
  const [queue, error] = ["payments", "card gateway: HTTP 503 Service Unavailable"];
  const first = await writer.queue(queue);
  const second = new first.constructor(reader, queue);
  await first.enqueue(60);
  await second.enqueue(30);
  await first.settle(await first.claim(20), "retry", { error, delayMs: HOUR_MS });
  await second.settle(await second.claim(10), "deadLetter", { error: "card declined" });
  await first.settle(await first.claim(25), "complete");
  await second.settle(await second.claim(25), "complete");
  return { reader, queue, error };
})();

/** Creates a queue with a message in every state. text replaces every value that a client controls. */
async function populate(s, name, text) {
  const q = await s.queue(name);
  const value = (normal) => text ?? normal;
  const fields = { payload: JSON.stringify({ [value("to")]: value("ada@example.com"), copies: 2 }), contentType: value("application/json"), attributes: { [value("tenant")]: value("acme"), "queuebox-task": value("send-mail") }, metadata: { trace: value("7f3a") } };
  const claim = (count = 1) => q.claim(count, { workerId: value("mailer-1") }, { "user-agent": `queuebox-go/1.0 ${value("").replace(/[^ -~]/g, "")}` });
  const error = value("smtp: connection refused");
  [q.completed] = await q.enqueue(1, { ...fields, idempotencyKey: value("order-17") });
  await q.settle(await claim(), "retry", { error, delayMs: 0 });
  await q.settle(await claim(), "complete", { result: value("accepted") });
  await q.enqueue(1, fields);
  [q.dead] = await q.settle(await claim(), "deadLetter", { error, reasonCode: value("bounced") });
  [q.running, q.blocked] = await q.enqueue(2, { ...fields, orderingKey: value("customer-4") });
  await claim();
  await q.enqueue(1, { delayMs: HOUR_MS });
  // The server shows a worker's user agent only for 30 seconds after its last request.
  q.showWorker = () => claim(0);
  return q;
}

/** Lists the pages of a populated queue: a name, an address, text to wait for, and buttons to click. */
const pagesOf = (q, text) => [
  ["overview", `/?search=${encodeURIComponent(q.name)}`, "Ready"],
  ["queue", q.url("/queue"), text ?? "customer-4"],
  ["messages", q.url("/messages"), text?.split("\n")[0] ?? "connection refused"],
  ["messages-filtered", q.url("/messages", { status: "blocked", key: text ?? "customer-4" }), short(q.blocked)],
  ["message-blocked", q.url("/message", { id: q.blocked }), "View blocking message"],
  ["message-payload", q.url("/message", { id: q.completed, payload: 1 }), text ?? "accepted"],
  ["dead-letters", q.url("/dead-letters"), text ?? "bounced"],
  ["workers", q.url("/workers"), text ?? "mailer-1"],
  ["settings", q.url("/settings"), "Maximum attempts"],
  ["enqueue", q.url("/enqueue"), "Payload"],
  ["enqueue-copy", q.url("/enqueue", { copy: q.dead }), "The original"],
  ["system", "/system", "Healthy"],
  ["error", q.url("/message", { id: text ?? "missing" }), "malformed"],
  ["delete", q.url("/settings"), "Maximum attempts", "Delete queue"],
  ["bulk-preview", q.url("/dead-letters"), text ?? "bounced", "Redrive"],
  ["bulk-run", q.url("/dead-letters"), text ?? "bounced", "Purge", "Purge 1 message"],
];

async function visit(page, [, address, text, ...buttons]) {
  await page.goto(address);
  await reloadUntil(main(page), text);
  for (const name of buttons) await follow(button(page, name));
}

// Tests overlap, because many of them wait for the server's caches to expire.
describe("console", { concurrency: 3 }, () => {
  after(shutDown);

  test("every page is accessible in each theme and width", async (t) => {
    const q = await populate(server, "mail");
    const page = await open(t, server, "/system");
    for (const entry of [["all-workers", "/workers", "mailer-1"], ["all-dead-letters", "/dead-letters", "Redrive all"], ...pagesOf(q)]) {
      await visit(page, entry);
      await review(page, entry[0]);
    }
  });

  test("an empty installation offers to enqueue the first message", async (t) => {
    const empty = await Server.start();
    const page = await open(t, empty, "/");
    await shows(main(page), `curl ${empty.origin}/v1/queues/`);
    await review(page, "overview-empty");
    await follow(link(page, "Enqueue a message"));
    await field(page, "Queue").fill("first");
    await follow(button(page, "Enqueue"));
    assert.equal((await empty.call("Admin/ListMessages", { queue: "first" })).messages.length, 1);
    await follow(link(page.getByRole("banner"), "Queues"));
    await shows(page.getByRole("table"), "first");
  });

  test("pause, resume and delete", async (t) => {
    const q = await server.queue("lifecycle");
    await q.enqueue(2);
    const page = await open(t, server, "/");
    await field(page, "Filter queues by name").fill("lifecycle");
    await follow(button(page, "Apply"));
    await reloadUntil(page.getByRole("table"), "lifecycle");
    const toggle = async (name, paused) => {
      await follow(button(page, name));
      assert.equal((await q.settings()).paused, paused);
      await shows(page.getByRole("status"), paused ? "paused" : "resumed");
    };
    await toggle("Pause lifecycle", true);
    await toggle("Resume lifecycle", false);
    assert.equal(await page.getByRole("rowheader").count(), 1, "the filter is kept");
    await follow(link(page.getByRole("table"), "lifecycle"));
    await toggle("Pause", true);
    await toggle("Resume", false);

    await follow(link(page, "Settings"));
    await follow(button(page, "Delete queue"));
    await shows(main(page), /Unfinished messages\s*2/);
    await button(page, "Delete queue").click();
    await q.settings(); // the box is not checked yet
    await page.getByRole("checkbox").check();
    await follow(button(page, "Delete queue"));
    await assert.rejects(q.settings(), /QUEUE_NOT_FOUND/);
    for (const action of ["PauseQueue", "ResumeQueue", "DeleteQueue"]) await server.audited({ action, queue: q.name, principal: "root", outcome: "ok" });
  });

  test("settings", async (t) => {
    const q = await server.queue("settings");
    const page = await open(t, server, q.url("/settings"));
    const save = async (values) => {
      for (const [label, value] of Object.entries(values)) await field(page, label).fill(value);
      await follow(button(page, "Save settings"));
    };
    const before = await q.settings();
    await save({ "In-flight limit": "7", Lease: "soon" });
    await shows(page.getByRole("alert"), "soon");
    assert.deepEqual([await field(page, "In-flight limit").inputValue(), await field(page, "Lease").inputValue()], ["7", "soon"]);
    assert.equal(await field(page, "Lease").getAttribute("aria-invalid"), "true");
    assert.deepEqual(await q.settings(), before);

    await field(page, "After a dead letter").selectOption("Block the ordering key");
    await save({ Lease: "45s", "Maximum attempts": "" });
    const saved = await q.settings();
    const owners = { ...before.owners };
    for (const name of ["max_in_flight", "default_lease_ms", "max_attempts", "ordering_mode"]) owners[name] = "SETTING_OWNER_OPERATOR";
    assert.deepEqual(saved, { ...before, etag: saved.etag, owners, maxInFlight: 7, defaultLeaseMs: "45000", maxAttempts: 0, orderingMode: "ORDERING_MODE_BLOCK_ON_DEAD" });
    await server.audited({ action: "UpdateQueue", queue: q.name, principal: "root", outcome: "ok" });

    await follow(link(page, "Edit"));
    const { queue: concurrent } = await server.call("Admin/UpdateQueue", { queue: { queue: q.name, maxInFlight: 9 } });
    await save({ "Backlog limit": "100" });
    await shows(page.getByRole("alert"), /changed/);
    assert.deepEqual(await q.settings(), concurrent);

    await page.goto(page.url());
    await page.locator("[name=reset][value=max_in_flight]").check();
    await save({});
    assert.equal((await q.settings()).owners.max_in_flight, "SETTING_OWNER_DEFAULT");
  });

  test("enqueue, timeline and payload", async (t) => {
    const q = await server.queue("enqueue");
    const page = await open(t, server, q.url("/queue"), { clock: true });
    await follow(link(page, "Enqueue a message"));
    for (const [label, value] of Object.entries({ Task: "greet", Payload: "{broken", "Ordering key": "k", "Idempotency key": "once", Priority: "3" })) await field(page, label).fill(value);
    await follow(button(page, "Enqueue"));
    await shows(page.getByRole("alert"), "not valid JSON");
    assert.deepEqual(await q.ids("PENDING"), []);
    const payload = '{"secret":\n[1,"é"]}';
    await field(page, "Payload").fill(payload);
    await follow(button(page, "Enqueue"));
    const [id] = await q.ids("PENDING");
    const [m] = (await q.call("Admin/ListMessages")).messages;
    assert.deepEqual([m.task, m.orderingKey, m.idempotencyKey, m.priority, m.contentType], ["greet", "k", "once", 3, "application/json"]);

    await q.settle(await q.claim(1, { workerId: "first" }), "retry", { error: "timeout", delayMs: 0 });
    await q.settle(await q.claim(1, { workerId: "second" }), "complete", { result: Buffer.from([0, 255]) });
    await poll(page);
    await shows(region(page, "Timeline"), /Enqueued.*Attempt 1 failed.*on first.*timeout.*Attempt 2 completed.*on second/s);

    const reads = () => server.log.filter((r) => r.action === "ReadPayloads" && r.queue === q.name).length;
    assert.doesNotMatch(await page.content(), /secret/);
    assert.equal(reads(), 0);
    await follow(link(page, "Show payload and result"));
    await poll(page);
    assert.equal(await region(page, "Payload").locator("pre").textContent(), JSON.stringify(JSON.parse(payload), null, 2));
    await shows(region(page, "Result"), "00 ff");
    await eventually(() => assert.equal(reads(), 1));
    for (const [part, want] of [["payload", payload], ["result", [0, 255]]]) {
      const [download] = await Promise.all([page.waitForEvent("download"), link(page, `Download ${part}`).click()]);
      assert.equal(download.suggestedFilename(), `${id}.${part}`);
      assert.deepEqual(await readFile(await download.path()), Buffer.from(want));
    }
  });

  test("tabs, filters, paging, search and workers", async (t) => {
    const q = await populate(server, "browse");
    await q.enqueue(25, { delayMs: HOUR_MS });
    const page = await open(t, server, q.url("/messages"));
    const tab = (name) => follow(page.getByRole("navigation", { name: "Status" }).getByRole("link", { name }));
    await tab("scheduled");
    const newest = await listed(page);
    await follow(link(page, "Older"));
    assert.deepEqual([...newest, ...(await listed(page)), q.blocked].sort(), await q.ids("PENDING"));
    await follow(link(page, "Newest"));
    assert.deepEqual(await listed(page), newest);
    for (const [status, want] of [["blocked", [q.blocked]], ["running", [q.running]], ["completed", [q.completed]], ["dead", [q.dead]], ["cancelled", []]]) {
      await tab(status);
      assert.deepEqual(await listed(page), want, status);
    }
    await tab("all");
    const openFilter = () => page.locator("summary").click();
    for (const [label, value, want] of [
      ["Finished before (UTC)", "2100-01-01", [q.dead, q.completed]],
      ["Finished before (UTC)", "", undefined],
      ["Task", "send-mail", [q.blocked, q.running, q.dead, q.completed]],
      ["Attribute", "tenant=acme", [q.blocked, q.running, q.dead, q.completed]],
      ["Ordering key", "customer-4", [q.blocked, q.running]],
      ["Worker", "mailer-1", [q.running]],
      ["Error contains", "refused", []],
    ]) {
      await openFilter();
      await field(page, label).fill(value);
      await follow(button(page, "Apply"));
      if (want) assert.deepEqual(await listed(page), want, label);
    }
    await openFilter();
    await review(page, "messages-filter");
    await follow(link(page, "Clear"));
    for (const [find, want] of [[q.dead, q.dead], ["order-17", q.completed], ["order-18", "No messages match"], ["ADA smtp", short(q.dead)]]) {
      await page.goto(q.url("/messages"));
      await field(page, "Search messages").fill(find);
      await follow(button(page, "Search"));
      await shows(main(page), want);
    }

    await q.showWorker();
    await follow(link(page.getByRole("banner"), "Workers"));
    await reloadUntil(row(page, "browse"), /mailer-1.*queuebox-go\/1\.0/s);
    await follow(link(row(page, "browse"), "1 running messages"));
    assert.deepEqual(await listed(page), [q.running]);
    await follow(link(page, "System"));
    await shows(region(page, "Database"), "sqlite");
  });

  for (const [verb, status, question, result, action, changed] of [
    ["Run now", "scheduled", "Run # now", "Made # ready", "RescheduleMessages", (m) => new Date(m.availableTime) < Date.now() + HOUR_MS / 2],
    ["Cancel", "scheduled", "Cancel #", "Cancelled #", "CancelMessages", (m) => m.state === "MESSAGE_STATE_CANCELLED"],
    ["Revoke", "running", "Revoke the claim on #", "Revoked the claim on #", "RevokeClaim", (m) => m.state === "MESSAGE_STATE_PENDING"],
    ["Redrive", "dead", "Redrive #", "Returned # to the queue", "RedriveMessages", (m) => m.state === "MESSAGE_STATE_PENDING"],
    ["Purge", "dead", "Purge #", "Purged #", "PurgeMessages", (m) => m === undefined],
  ]) {
    test(`bulk ${verb.toLowerCase()} of a selection, a filter and one message`, async (t) => {
      const q = await server.queue(`bulk ${verb}`);
      const add = async (count, group, priority = 0) => {
        const ids = await q.enqueue(count, { attributes: { group }, priority, delayMs: status === "scheduled" ? HOUR_MS : 0 });
        const claims = status === "scheduled" ? [] : await q.claim(count);
        if (status === "dead") await q.settle(claims, "deadLetter");
        return ids;
      };
      const [a, b] = [await add(3, "a"), await add(4, "b")];
      const all = [...a, ...b];
      const assertChanged = async (want) => {
        const { messages } = await q.call("Admin/ListMessages");
        assert.deepEqual(all.filter((id) => changed(messages.find((m) => m.messageId === id))), want);
      };
      const run = (count) => confirm(page, question.replace("#", count), result.replace("#", count));

      const page = await open(t, server, q.url("/messages", { status }));
      for (const id of a.slice(0, 2)) await checkbox(page, id).check();
      await follow(button(page, verb));
      await assertChanged([]);
      await run("2 messages");
      await assertChanged(a.slice(0, 2));

      await page.goto(q.url("/message", { id: a[2] }));
      await follow(button(page, verb));
      await run("1 message");

      await page.goto(q.url("/messages", { status, attribute: "group=b" }));
      await follow(button(page, verb));
      await assertChanged(a);
      all.push(...(await add(2, "b", 1))); // the priority makes add claim these messages
      await run("4 messages");
      await page.reload(); // must not repeat the operation
      assert.equal(await heading(page).innerText(), q.name);
      await assertChanged([...a, ...b]);
      await server.audited({ action, queue: q.name, principal: "root", outcome: "ok" });
    });
  }

  test("a bulk operation changes only what its dry run counted", async (t) => {
    const q = await server.queue("limits");
    const early = await q.addDead(3, "early");
    await q.enqueue(3);
    const running = await q.claim(3);
    const page = await open(t, server, q.url("/dead-letters"));
    await follow(button(page, "Purge all"));
    const late = await q.settle(running, "deadLetter"); // these match, although the dry run did not count them
    await q.call("Admin/PurgeMessages", { filter: { messageIds: early.slice(2) } }); // the count now allows one of them
    await confirm(page, "Purge all 3 dead messages", /Purged 2 messages.*no longer matched/s);
    assert.deepEqual(await q.ids("DEAD"), late.sort());
  });

  test("a bulk operation streams its progress and says what it skipped", async (t) => {
    const q = await server.queue("progress");
    await q.enqueue(202);
    await q.claim(202);
    const page = await open(t, server, q.url("/messages", { status: "running" }));
    await follow(button(page, "Cancel"));
    await confirm(page, "Cancel all 202 running messages", "202 messages skipped: running, and the worker was asked to stop");
    await review(page, "bulk-skipped");

    await page.goto(q.url("/messages", { status: "running" }));
    await follow(button(page, "Revoke"));
    const [response] = await Promise.all([page.waitForResponse(/bulk\/run/), confirm(page, "Revoke the claim on all 202 running messages", "Revoked the claim on 202 messages")]);
    assert.equal(response.headers()["transfer-encoding"], "chunked");
    assert.deepEqual(await page.locator("progress").evaluateAll((bars) => bars.map((bar) => bar.value)), [0.99, 1]);
    assert.equal(await page.getByRole("progressbar").count(), 1, "only the last step is visible");
    assert.deepEqual(await q.ids("PROCESSING"), []);
  });

  test("one search finds an order among 50,000 messages", async (t) => {
    const s = await Server.start();
    const q = await s.queue("orders");
    const order = (id) => ({ queue: q.name, attributes: { "queuebox-task": "ship-order" }, payload: btoa(JSON.stringify({ order: id, carrier: "post" })) });
    for (let first = 0; first < 50_000; first += 1000) {
      await s.call("Producer/BatchEnqueue", { requests: Array.from({ length: 1000 }, (_, i) => order(first + i)) });
    }
    const page = await open(t, s, q.url("/messages"));
    await field(page, "Search messages").fill("order 123");
    await follow(button(page, "Search"));
    const found = await listed(page);
    assert.equal(found.length, 1);
    assert.equal(JSON.parse(atob((await q.message(found[0])).payload)).order, 123);
    await shows(row(page, "ship-order"), '{"order":123,');
    assert.equal(await page.getByRole("link", { name: /Older|Continue/ }).count(), 0);
    await review(page, "search");
  });

  test("a corrected copy of a dead letter", async (t) => {
    const q = await server.queue("copy");
    const attributes = { "queuebox-task": "send-mail", tenant: "acme" };
    const [id] = await q.addDead(1, "no such domain", { payload: '{"to": "ada@exmaple.com"}', attributes, priority: 2 });
    const page = await open(t, server, q.url("/message", { id }));
    await review(page, "message-dead");
    await follow(link(page, "Enqueue a corrected copy"));
    await field(page, "Payload").fill((await field(page, "Payload").inputValue()).replace("exmaple", "example"));
    await follow(button(page, "Enqueue"));
    const copy = await q.message((await q.ids("PENDING"))[0]);
    assert.deepEqual([atob(copy.payload), copy.attributes, copy.priority], ['{"to": "ada@example.com"}', attributes, 2]);
    assert.deepEqual(await q.ids("DEAD"), [id]);
  });

  test("a batch shows its progress, and groups are paused and resumed", async (t) => {
    const q = await server.queue("flow", { maxInFlightPerGroup: 2 });
    const [batchKey, groupKey] = ["import-".repeat(30), "tenant-".repeat(30)];
    await q.enqueue(3, { batchKey, groupKey });
    const [id] = await q.enqueue(1, { afterBatch: batchKey, requireSuccess: true });
    await q.settle(await q.claim(1), "complete");
    await q.settle(await q.claim(1), "deadLetter");
    const page = await open(t, server, q.url("/message", { id }));
    await shows(region(page, "Callback of batch"), "1 unfinished, 1 completed, 1 dead, 0 cancelled");
    await review(page, "message-callback");

    const paused = async () => Object.keys((await q.settings()).groupOverrides).sort();
    await page.goto(q.url("/settings"));
    await field(page, "Group to pause").fill(groupKey);
    await follow(button(page, "Pause group"));
    await review(page, "settings-paused-group");
    await follow(button(page, "Pause the default group"));
    assert.deepEqual(await paused(), ["", groupKey]);
    await follow(button(row(page, groupKey), "Resume group"));
    await follow(button(row(page, "(default)"), "Resume group"));
    assert.deepEqual(await paused(), []);
  });

  test("held batches with members in another queue are repaired from the overview", async (t) => {
    const s = await Server.start();
    const [imports, rows] = [await s.queue("imports"), await s.queue("rows")];
    const callbacks = {};
    for (const batchKey of ["march", "april", "may"]) {
      await rows.addDead(2, "the warehouse is down", { batchKey, batchQueue: imports.name });
      [callbacks[batchKey]] = await imports.enqueue(1, { afterBatch: batchKey, requireSuccess: true });
    }
    const page = await open(t, s, "/");
    const openCallback = async (key) => {
      await page.goto("/");
      await reloadUntil(main(page), `held by batch "${key}"`);
      if (key === "march") await review(page, "overview-held-batch");
      await follow(link(page, "View callback"));
    };

    await openCallback("march");
    await review(page, "message-held-callback");
    await page.locator("code.command").first().click();
    assert.equal(await page.evaluate(() => String(getSelection())), "queuebox-server redrive --batch-key=march --batch-queue=imports rows");
    await follow(link(page, "Members in rows"));
    assert.equal((await listed(page)).length, 2);
    await page.goBack();
    await follow(button(page, "Redrive dead members in rows"));
    await confirm(page, "Redrive 2 messages", "Returned 2 messages");
    await review(page, "bulk-batch-redriven");
    await rows.settle(await rows.claim(2), "complete");
    await imports.settle(await imports.claim(1), "complete");

    await openCallback("april");
    await follow(link(page, "Accept failures"));
    await follow(button(page, "Accept failures"));
    await imports.settle(await imports.claim(1), "complete");

    await openCallback("may");
    await follow(link(page, "Cancel batch"));
    await review(page, "batch-cancel");
    await follow(button(page, "Cancel batch"));
    assert.deepEqual(await imports.ids("COMPLETED"), [callbacks.march, callbacks.april].sort());
    assert.deepEqual(await imports.ids("CANCELLED"), [callbacks.may]);
  });

  test("an action on one message leads back to the filtered list", async (t) => {
    const q = await server.queue("filtered");
    const [selected, opened, left] = await q.addDead(3, "bounced");
    await q.addDead(1, "disk full");
    const page = await open(t, server, q.url("/messages", { status: "dead", search: "bounced" }));
    for (const choose of [() => checkbox(page, selected).check(), () => follow(link(page, `…${short(opened)}`))]) {
      await choose();
      await follow(button(page, "Redrive"));
      await confirm(page, "Redrive 1 message", "Returned 1 message");
      await follow(link(page, "Back to the list"));
    }
    assert.deepEqual(await listed(page), [left]);
  });

  test("a schedule is paused, run and resumed", async (t) => {
    const q = await server.queue("reports");
    await server.call("Admin/PutSchedule", { schedule: { queue: q.name, name: "yearly", cron: "0 3 1 1 *" } });
    const page = await open(t, server, "/schedules");
    await follow(button(page, "Pause yearly"));
    await shows(row(page, "yearly"), "Paused");
    await review(page, "schedules");
    const run = await page.locator("form", { has: button(page, "Run now yearly") }).getAttribute("action");
    await follow(button(page, "Run now yearly"));
    await page.evaluate((address) => fetch(address, { method: "POST" }), run); // a double click
    assert.equal((await q.ids("PENDING")).length, 1);
    await page.goto("/schedules");
    await follow(button(page, "Resume yearly"));
    await button(page, "Pause yearly").waitFor();
    for (const action of ["PauseSchedule", "RunSchedule", "ResumeSchedule"]) await server.audited({ action, queue: q.name, principal: "root", outcome: "ok" });
  });

  test("dead letters are grouped by cause, and the console works without JavaScript", async (t) => {
    const q = await server.queue("groups");
    const timeouts = [...(await q.addDead(2, "timeout after 31s")), ...(await q.addDead(1, "timeout after 45s"))].sort();
    const [, rest] = [await q.addDead(2, "unknown recipient"), await q.addDead(1, "disk full")];
    const page = await open(t, server, q.url("/dead-letters"), { javaScriptEnabled: false });
    await reloadUntil(page.getByRole("table"), "disk full");
    assert.deepEqual(await page.getByRole("rowheader").getByRole("link").allInnerTexts(), ["timeout after …", "unknown recipient", "disk full"]);
    await follow(link(page, "timeout after …"));
    assert.deepEqual((await listed(page)).sort(), timeouts);
    await page.goto(q.url("/dead-letters"));
    await follow(button(row(page, "timeout"), "Redrive"));
    await confirm(page, "Redrive 3 messages", "Returned 3 messages");
    await page.goto(q.url("/dead-letters"));
    await follow(button(row(page, "recipient"), "Purge"));
    await confirm(page, "Purge 2 messages", "Purged 2 messages");
    assert.deepEqual([await q.ids("PENDING"), await q.ids("DEAD")], [timeouts, rest]);
    await page.goto(q.url("/dead-letters"));
    await follow(button(page, "Redrive all"));
    await confirm(page, "Redrive the only dead message", "Returned 1 message");
    assert.deepEqual(await q.ids("DEAD"), []);
  });

  test("a message can be redriven with the keyboard alone", async (t) => {
    const q = await server.queue("keyboard");
    const [id] = await q.addDead(2, "failed");
    const page = await open(t, server, q.url("/messages", { status: "dead" }));
    const tabTo = async (locator, key = "Tab") => {
      for (let presses = 0; !(await locator.evaluate((e) => e === document.activeElement && getComputedStyle(e).outlineStyle !== "none")); presses++) {
        assert(presses < 40, `${locator} does not get a visible focus`);
        await page.keyboard.press(key);
      }
    };
    await tabTo(link(page, "Skip to content"));
    await page.keyboard.press("Enter");
    await tabTo(checkbox(page, id));
    await page.keyboard.press("Space");
    await tabTo(button(page, "Redrive"), "Shift+Tab");
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
    await tabTo(button(page, "Redrive 1 message"));
    await page.keyboard.press("Enter");
    await shows(page.getByRole("status"), "Returned 1 message");
    assert.deepEqual(await q.ids("PENDING"), [id]);
  });

  test("counts and charts update without navigation", async (t) => {
    const q = await server.queue("live");
    const page = await open(t, server, q.url("/queue"), { clock: true });
    page.on("load", () => assert.fail("the page was reloaded"));
    await q.enqueue(17);
    await eventually(async () => {
      await poll(page);
      assert.match(await main(page).innerText(), /Ready\s+17\s+Scheduled/);
      assert.match(await region(page, "Backlog").innerText(), /Unfinished 17 now/);
      assert(await region(page, "Backlog").getByRole("img", { name: "from 0 to 20" }).count());
    });
  });

  test("the history shows a failure that ended before the console was opened", async (t) => {
    const { reader, queue, error } = pastFailure;
    const page = await open(t, reader, url("/queue", { queue }));
    for (const period of ["15 minutes", "1 hour", "24 hours"]) {
      await link(page, period).click();
      await page.locator("[aria-current]", { hasText: period }).waitFor();
      await reloadUntil(region(page, "Throughput"), /Enqueued 90\s*Completed 50/);
      await reloadUntil(region(page, "Failures"), /Dead letters 10\s*Failed attempts 30/);
      await shows(region(page, "Failures"), `Main error ${error}`);
      await shows(region(page, "Backlog"), "Unfinished 30 now");
      await review(page, `history-${period.replace(" ", "-")}`);
    }
  });

  test("live updates keep the user's state and can be paused", async (t) => {
    const q = await server.queue("in-use");
    const [id] = await q.enqueue(1);
    const page = await open(t, server, q.url("/messages", { status: "ready" }), { clock: true });
    const name = link(page, `…${short(id)}`);
    const blur = () => page.evaluate(() => document.activeElement.blur());
    await field(page, "Search messages").fill("draft");
    for (const [use, survives, release] of [
      [() => name.focus(), () => name.evaluate((e) => e === document.activeElement), blur],
      [() => name.selectText().then(blur), () => page.evaluate(() => String(getSelection()) !== ""), () => page.evaluate(() => getSelection().empty())],
      [() => checkbox(page, id).check().then(blur), () => checkbox(page, id).isChecked(), () => checkbox(page, id).uncheck().then(blur)],
    ]) {
      await use();
      const [added] = await q.enqueue(1);
      await poll(page);
      await button(page, "Paused while in use").waitFor();
      assert(await survives(), String(use));
      await release();
      await poll(page);
      await shows(page.getByRole("table"), short(added));
    }
    assert.equal(await field(page, "Search messages").inputValue(), "draft");

    await button(page, "Live").click();
    const [added] = await q.enqueue(1);
    await page.evaluate(() => (window.polls = 0, XMLHttpRequest.prototype.send = new Proxy(XMLHttpRequest.prototype.send, { apply: (...args) => (window.polls++, Reflect.apply(...args)) })));
    await page.clock.runFor(10_000);
    assert.equal(await page.evaluate(() => window.polls), 0);
    await button(page, "Paused").click();
    await shows(page.getByRole("table"), short(added));

    await page.context().setOffline(true);
    await page.clock.runFor(3000);
    await button(page, "Disconnected").waitFor();
  });

  test("sign-in, sign-out and a revoked token", async (t) => {
    const token = await server.addUser("sam", "admin:session*");
    const q = await server.queue("session & more");
    const page = await open(t, server, q.url("/queue"), { token: null, clock: true });
    const signIn = async (value) => {
      await field(page, "Access token").fill(value);
      await follow(button(page, "Sign in"));
    };
    await signIn("wrong");
    await page.getByRole("alert").waitFor();
    assert.deepEqual(await page.context().cookies(), []);
    await server.audited({ outcome: "unauthenticated" });
    await review(page, "sign-in");
    await signIn(token);
    assert.equal(await heading(page).innerText(), q.name);
    assert.equal(await page.evaluate(() => document.cookie), "");
    assert(!(await page.content()).includes(token));
    await follow(button(page, "Sign out"));
    assert.deepEqual(await page.context().cookies(), []);

    await signIn(token);
    await reloadUntil(page.getByRole("table"), q.name);
    assert.deepEqual(await page.getByRole("rowheader").allInnerTexts(), [q.name], "only granted queues are listed");
    server.tokens("revoke", "sam");
    await eventually(async () => {
      await page.clock.fastForward(3000);
      assert.equal(await heading(page).innerText(), "Sign in");
    });
    await page.getByRole("alert").waitFor();
  });

  test("sign-in with an identity provider, as the guide describes", async (t) => {
    const { origin, provider, replicas } = await singleSignOn(t, { ann: ["sre"], bob: ["engineering"], eve: ["sales"] });
    const q = await replicas[0].queue("sso & more");
    const signIn = async (user) => {
      const page = await open(t, { origin }, q.url("/queue"), { provider, ignoreHTTPSErrors: true, clock: true });
      if (user === "ann") await review(page, "single-sign-on");
      await follow(link(page, "Sign in with company"));
      await field(page, "User").fill(user);
      await follow(button(page, "Continue"));
      return page;
    };

    const page = await signIn("ann");
    assert.equal(await heading(page).innerText(), q.name);
    await shows(page.getByRole("banner"), "company:ann");
    const cookies = await page.context().cookies(origin);
    assert.deepEqual(cookies.map((c) => [c.name, c.secure, c.httpOnly]), [["queuebox_session", true, true]]);
    const [refresh] = await poll(page);
    assert.equal(new URL(refresh.url()).searchParams.get("done"), "refresh");
    await follow(button(page, "Pause"));
    assert.equal((await q.settings()).paused, true);
    assert.equal(await page.evaluate(async (address) => (await fetch(address, { method: "POST" })).status, q.url("/queue/delete", { confirm: 1 })), 403);

    const statuses = () => Promise.all(replicas.map(async (s) => (await fetch(`${s.origin}/system`, { headers: { cookie: `queuebox_session=${cookies[0].value}` } })).status));
    assert.deepEqual(await statuses(), [200, 200]);
    await replicas[1].audited({ action: "SignIn", outcome: "ok", principal: "company:ann" });
    await follow(button(page, "Sign out"));
    assert.equal(await heading(page).innerText(), "Sign in");
    assert.deepEqual(await statuses(), [401, 401]);

    await shows((await signIn("bob")).getByRole("banner"), "Read-only");
    await shows((await signIn("mallory")).getByRole("alert"), "denied access");
    const unlisted = await signIn("eve");
    await shows(unlisted.getByRole("alert"), 'subjects: {company: ["eve"]}');
    await review(unlisted, "no-grants");
  });

  test("sign-ins that were started in two tabs both succeed", async (t) => {
    const { origin, provider } = await singleSignOn(t, { ann: ["sre"] });
    const first = await open(t, { origin }, "/system", { provider, ignoreHTTPSErrors: true });
    const second = await first.context().newPage();
    await second.goto("/workers");
    for (const page of [first, second]) await follow(link(page, "Sign in with company"));
    for (const [page, path] of [[first, "/system"], [second, "/workers"]]) {
      await field(page, "User").fill("ann");
      await follow(button(page, "Continue"));
      await shows(page.getByRole("banner"), "company:ann");
      assert.equal(page.url(), origin + path);
    }
    assert.deepEqual((await first.context().cookies(`${origin}/sign-in/start/company`)).map((c) => c.name), ["queuebox_session"]);
  });

  for (const [name, start] of [
    ["an observer", async () => [server, observer, "olivia"]],
    ["--console=read-only", async () => [await Server.start({ args: ["--console=read-only"] }), undefined, "console"]],
  ]) {
    test(`${name} is offered no action, and forged requests are refused and audited`, async (t) => {
      const [s, token, principal] = await start();
      const q = await populate(s, "observed");
      const state = async () => [await q.settings(), (await q.call("Admin/ListMessages")).messages];
      const before = await state();
      const page = await open(t, s, "/system", { token });
      await shows(page.getByRole("banner"), "Read-only");
      for (const entry of pagesOf(q).filter((p) => p.length === 3 && !["message-payload", "enqueue", "enqueue-copy", "system", "error"].includes(p[0]))) {
        await visit(page, entry);
        const offered = await main(page).getByRole("button").or(main(page).getByRole("link", { name: /^(Enqueue|Edit|Show payload)/ })).allInnerTexts();
        assert.deepEqual(offered.filter((label) => !["Apply", "Search"].includes(label)), [], entry[0]);
      }
      for (const [action, path, query, method = "POST"] of [
        ["PauseQueue", "/queue/pause"],
        ["ResumeQueue", "/queue/resume"],
        ["DeleteQueue", "/queue/delete", { confirm: 1, force: 1 }],
        ["UpdateQueue", "/settings", { max_in_flight: 1 }],
        ["Enqueue", "/enqueue"],
        ["RetryRefusedMessages", "/refused/retry"],
        ...[["RescheduleMessages", "run-now", "scheduled"], ["CancelMessages", "cancel", "scheduled"], ["RedriveMessages", "redrive", "dead"], ["PurgeMessages", "purge", "dead"]]
          .map(([action, op, status]) => [action, "/bulk/run", { op, status, all: 1, count: 9 }]),
        ["RevokeClaim", "/bulk/run", { op: "revoke", status: "running", count: 9, resume: `${Number.MAX_SAFE_INTEGER} 0 0 ""` }],
        ["PauseSchedule", "/schedule/pause", { name: "nightly" }],
        ["ResumeSchedule", "/schedule/resume", { name: "nightly" }],
        ["RunSchedule", "/schedule/run", { name: "nightly" }],
        ["ReadPayloads", "/enqueue", { copy: q.dead }, "GET"],
        ["ReadPayloads", "/message", { id: q.dead, payload: 1 }, "GET"],
        ["ReadPayloads", "/message/data", { id: q.dead }, "GET"],
      ]) {
        assert.equal(await page.evaluate(async (args) => (await fetch(...args)).status, [q.url(path, query), { method }]), 403, action);
        await s.audited({ action, principal, queue: q.name, outcome: "denied" });
      }
      assert.deepEqual(await state(), before);
    });
  }

  const markup = `"'></title></textarea></pre><img src=//evil.test/x onerror=alert(1) data-x><script data-x>alert(2)</script>{{.}}`;
  for (const [kind, text] of [["markup", `${markup}/../?a=1&queue=decoy#%41+\n\u202Eend`], ["long", "W".repeat(255)]]) {
    test(`${kind} values are inert on every page, even without the CSP`, async (t) => {
      const q = await populate(server, text, text);
      const page = await open(t, server, "/system", { bypassCSP: true });
      const lists = [["all-workers", "/workers", `queuebox-go/1.0 ${text.slice(0, 100)}`], ["all-dead-letters", "/dead-letters", "Dead letters"], ["no-match", `/?search=${encodeURIComponent(`${text}!`)}`, text]];
      await q.showWorker();
      for (const entry of [...lists, ...pagesOf(q, text)]) {
        await visit(page, entry);
        assert.equal(await page.locator("[data-x], [onerror], body script").count(), 0, entry[0]);
        for (const width of [375, 1280]) {
          await page.setViewportSize({ width, height: 800 });
          await assertNoOverflow(page, entry[0]);
        }
      }
      assert.deepEqual(await q.ids("DEAD"), [], "the last page purged this queue's dead letter");

      // Submitting the filter form again must not change its values.
      await page.goto(q.url("/messages", { key: text }));
      await page.locator("summary").click();
      await follow(button(page, "Apply"));
      assert.deepEqual(await listed(page), [q.blocked, q.running]);
    });
  }

  test("actions reach the queue that they name", async (t) => {
    const s = await Server.start();
    const decoys = [await s.queue("a"), await s.queue("a b"), await s.queue("a\r\nb")];
    const queues = await Promise.all(["..", "../a", "a?&#", "a&queue=a", "a\nb", "a+b", "%61", "\u202Ea"].map((name) => s.queue(name)));
    const page = await open(t, s, "/");
    for (const q of queues) {
      const href = JSON.stringify(q.url("/queue"));
      await follow(page.getByRole("row").filter({ has: page.locator(`a[href=${href}]`) }).getByRole("button"));
      const all = (await s.call("Admin/ListQueues", {})).queues;
      assert.deepEqual(all.filter((x) => x.paused).map((x) => x.queue), [q.name]);
      await page.goto(q.url("/settings"));
      await follow(button(page, "Delete queue"));
      await follow(button(page, "Delete queue"));
      await assert.rejects(q.settings(), /QUEUE_NOT_FOUND/);
    }
    for (const q of decoys) await q.settings();
  });

  test("another origin cannot submit to, read or frame the console", async (t) => {
    // This server needs no credentials, so only the origin and host checks protect it.
    const q = target;
    const pause = crowded.origin + q.url("/queue/pause");
    const html = `<form method="post" action="${pause}"><button>Attack</button></form><iframe src="${crowded.origin}/"></iframe>`;
    const port = await listen(t, http.createServer((_, response) => response.writeHead(200, { "content-type": "text/html" }).end(html)));
    const page = await open(t, crowded, "/system", { hostile: true });
    for (const host of ["evil.test", "127.0.0.1"]) { // another site, and another port of the same site
      // Playwright may not know the address of a frame in another process, so check its request.
      const [blocked] = await Promise.all([
        page.waitForEvent("requestfailed", (r) => r.url() === `${crowded.origin}/` && r.isNavigationRequest()),
        page.goto(`http://${host}:${port}/`),
      ]);
      assert.equal(blocked.failure().errorText, "net::ERR_BLOCKED_BY_RESPONSE");
      await assert.rejects(page.evaluate((address) => fetch(address), crowded.origin), /Failed to fetch/);
      for (const address of [pause, `${crowded.origin}/v1/queues/target/messages`]) {
        await page.evaluate((address) => fetch(address, { method: "POST", mode: "no-cors", body: "x" }).catch(() => {}), address);
      }
      const [response] = await Promise.all([page.waitForResponse((r) => r.url() === pause && r.request().isNavigationRequest()), follow(button(page, "Attack"))]);
      assert.equal(response.status(), 403);
    }
    const rebound = await page.goto(crowded.origin.replace("127.0.0.1", "rebound.test"));
    assert.equal(rebound.status(), 403);
    assert.doesNotMatch(await rebound.text(), /healthy-/);
    assert.equal((await page.request.post(pause, { headers: { host: "rebound.test", origin: "http://rebound.test" } })).status(), 403);
    assert.deepEqual([(await q.settings()).paused, await q.ids("PENDING")], [false, []]);
  });

  test("the relay page and the queue explain a failing destination", async (t) => {
    const port = await listen(t, http.createServer((_, response) => response.writeHead(502).end("<img src=x onerror=alert(1)>")));
    const s = await Server.start({ config: {
      routers: { events: { routes: [{ to: ["billing"] }] } },
      destinations: { billing: { http: { url: `http://127.0.0.1:${port}/`, "allow-networks": ["127.0.0.0/8"], "quote-response": true } } },
      schedules: { nightly: { queue: "reports", cron: "0 3 * * *", "time-zone": "Europe/Berlin" } },
    } });
    await s.call("Producer/BatchEnqueue", { requests: Array(20).fill({ queue: "events" }) });
    const page = await open(t, s, "/");
    await reloadUntil(region(page, "What needs attention"), "Destination is failing");
    await follow(link(page, "View destination"));
    await shows(row(region(page, "Destinations"), "Destination is failing"), "<img src=x onerror=alert(1)>");
    await shows(region(page, "Routers"), "20 routed");
    await shows(row(region(page, "Schedules"), "0 3 * * * Europe/Berlin"), "Next run in");
    await review(page, "relay");
  });

  test("the relay page shows a failure that ended before it was opened", async (t) => {
    let status = 502;
    const port = await listen(t, http.createServer((_, response) => response.writeHead(status).end()));
    const s = await Server.start({ args: ["--queue-retry-max=1s"], config: {
      destinations: { billing: { http: { url: `http://127.0.0.1:${port}/`, "allow-networks": ["127.0.0.0/8"] } } },
    } });
    await s.call("Producer/BatchEnqueue", { requests: Array(20).fill({ queue: "billing" }) });
    const failing = async () => JSON.stringify(await s.call("Admin/ExplainQueue", { queue: "billing" })).includes("DESTINATION_FAILING");
    await eventually(async () => assert(await failing()));
    status = 200;
    await eventually(async () => assert(!await failing()));
    const page = await open(t, s, "/relay");
    await shows(region(page, "Faults"), "502");
    await shows(region(page, "Faults"), "Ended");
    await shows(row(region(page, "Destinations"), "billing"), "Destination is failing");
    await review(page, "relay-recovered");
    await follow(link(page, "View history"));
    assert.match(page.url(), /queue=billing#history$/);
  });

  const database = process.env.QUEUEBOX_TEST_OUTAGE_DATABASE;
  test("an open page reports a database outage and recovers", { skip: !database && "needs PostgreSQL" }, async (t) => {
    const storage = new URL(database);
    const [host, port, sockets] = [storage.hostname, storage.port || 5432, new Set()];
    let down = false;
    const disconnect = () => sockets.forEach((socket) => socket.destroy());
    t.after(disconnect);
    storage.host = `127.0.0.1:${await listen(t, net.createServer((client) => {
      if (down) return client.destroy();
      const upstream = net.connect(port, host);
      for (const socket of [client, upstream]) sockets.add(socket.on("error", () => {}));
      client.pipe(upstream).pipe(client);
    }))}`;
    const s = await Server.start({ storage });
    const q = await s.queue("outage");
    const page = await open(t, s, q.url("/queue"), { clock: true });
    const becomes = (title) => eventually(async () => {
      await page.clock.fastForward(3000);
      assert.equal(await heading(page).innerText(), title);
    });
    down = true;
    disconnect();
    await becomes("This replica cannot serve requests");
    await review(page, "database-down");
    assert.equal((await page.request.post(q.url("/queue/pause"))).status(), 503);
    const system = await open(t, s, "/system");
    await shows(main(system), "This replica is not ready");
    await review(system, "system-down");
    down = false;
    await becomes("outage");
    assert.equal((await q.settings()).paused, false);
  });

  test("each cause of a stuck queue is one click from the overview, and its action fixes it", async (t) => {
    const page = await open(t, crowded, "/");
    const bulk = (question) => () => confirm(page, question, "1 message");
    const raise = (label) => async () => {
      await field(page, label).fill("1000");
      await follow(button(page, "Save settings"));
    };
    const claimable = (q) => q.claim(1);
    const revoked = async (q) => assert.deepEqual(await q.ids("PROCESSING"), []);
    const causes = [
      ["paused", "Paused", "Resume queue", () => {}, claimable],
      ["no-workers", "No workers", "See which queues have workers", () => shows(heading(page), "Workers")],
      ["busy", "Workers busy", "View workers", () => shows(page.getByRole("table"), "worker-1")],
      ["long-running", "Long-running message", "Revoke claim", bulk("Revoke the claim on 1 message"), revoked],
      ["key-running", "Key blocked by a running message", "Revoke claim", bulk("Revoke the claim on 1 message"), revoked],
      ["key-delayed", "Key blocked by a delayed message", "Run now", bulk("Run 1 message now"), claimable],
      ["key-dead", "Key blocked by a dead letter", "Redrive", bulk("Redrive 1 message"), claimable],
      ["in-flight", "In-flight limit reached", "Raise the limit", raise("In-flight limit"), claimable],
      ["rate", "Rate limit reached", "Raise the limit", raise("Rate limit"), claimable],
      ["full", "Queue full", "Raise the limit", raise("Backlog limit"), (q) => q.enqueue(1)],
    ];
    for (const [name, title] of causes) await reloadUntil(row(page, stuck[name].name), title);
    await review(page, "overview-stuck");
    const names = await page.getByRole("rowheader").allInnerTexts();
    await follow(link(page, "Next"));
    names.push(...(await page.getByRole("rowheader").allInnerTexts()));
    assert.deepEqual(names.sort(), (await crowded.call("Admin/ListQueues", {})).queues.map((q) => q.queue).sort());

    for (const [name, title, action, finish, check] of causes) {
      await page.goto("/");
      await follow(link(page.getByRole("table"), stuck[name].name));
      const finding = region(page, "Diagnosis").getByRole("listitem").filter({ has: page.getByRole("heading", { name: title }) });
      await follow(button(finding, action).or(link(finding, action)));
      await finish();
      await check?.(stuck[name]);
    }
  });
});
