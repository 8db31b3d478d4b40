// The no-op worker of the TypeScript SDK. See ../sdkworker.go for the protocol.
import { once } from "node:events";
import { Session } from "node:inspector/promises";
import { createInterface } from "node:readline";
import { Client, Worker } from "@queuebox/client";

const [concurrency, backlog] = process.argv.slice(2).map(Number);
let handled = 0;

// Returns the live heap of the calling thread, including buffers.
function liveHeap() {
  gc();
  gc(); // waits until the first collection has freed its buffers
  const usage = process.memoryUsage();
  return usage.heapUsed + usage.arrayBuffers;
}

// The SDK's lease thread has its own heap. The inspector can run liveHeap in that thread.
async function leaseThreadHeap() {
  const session = new Session();
  session.connect();
  const attached = once(session, "NodeWorker.attachedToWorker");
  await session.post("NodeWorker.enable", { waitForDebuggerOnStart: false });
  const { sessionId } = (await attached)[0].params;
  const response = once(session, "NodeWorker.receivedMessageFromWorker");
  const request = { id: 1, method: "Runtime.evaluate", params: { expression: `(${liveHeap})()` } };
  await session.post("NodeWorker.sendMessageToWorker", { sessionId, message: JSON.stringify(request) });
  const { result } = JSON.parse((await response)[0].params.message);
  await new Promise(setImmediate); // leave the inspector's callback before disconnecting
  session.disconnect();
  return result.result.value;
}

const client = new Client();
const worker = new Worker(client).handle(client.queue("bench"), { concurrency }, async () => {
  if (++handled % backlog <= 1) console.log("handled");
});
await worker.start();
for await (const _ of createInterface({ input: process.stdin })) {
  console.log(String(liveHeap() + (await leaseThreadHeap())));
}
process.exit();
