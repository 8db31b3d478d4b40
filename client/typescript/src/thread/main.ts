// The lease thread claims messages, renews leases, enforces timeouts and sends settlements. It has
// its own connection and runs no application code, so a blocking handler cannot delay it.

import { workerData } from "node:worker_threads";
import { deferred } from "../async.js";
import { Connection } from "../connection.js";
import { statusOf } from "../errors.js";
import { Progress } from "../progress.js";
import { decodeDeliveries } from "../wire.js";
import { Claimer } from "./claimer.js";
import { Leases } from "./leases.js";
import { Outbox } from "./outbox.js";
import type { ClaimParams, Command, ThreadData } from "./protocol.js";

const { config, workerId, port, progress } = workerData as ThreadData;
const firstToken = deferred<string>();
let token: string | undefined;
const connection = new Connection(config, () => token ?? firstToken.promise);
const outbox = new Outbox(port);
const claimer = new Claimer(connection, outbox, workerId, config.timeoutMs);
const leases = new Leases(connection, outbox, workerId, new Progress(progress));
const requests = new Map<number, AbortController>();

async function claim(request: number, params: ClaimParams): Promise<void> {
  const controller = new AbortController();
  requests.set(request, controller);
  try {
    let sentAt = 0;
    const messages = await claimer.claim(
      params,
      controller.signal,
      () => (sentAt = performance.now()),
    );
    const added = decodeDeliveries(messages).map((claimed) => leases.add(claimed, params, sentAt));
    const keys = added.map((lease) => lease.key);
    const startBy = added.map((lease) => lease.startBy);
    outbox.emit({ type: "claimed", request, result: { messages, keys, startBy } });
  } catch (error) {
    outbox.emit({ type: "claimed", request, result: statusOf(error) });
  }
  requests.delete(request);
}

port.on("message", (command: Command) => {
  leases.readProgress();
  if (command.type === "claim") {
    void claim(command.request, command.params);
  } else if (command.type === "abort") {
    requests.get(command.request)?.abort();
  } else if (command.type === "token") {
    token = command.token;
    firstToken.resolve(token);
  } else if (command.type !== "progress") {
    leases.apply(command.key, command);
  }
});
