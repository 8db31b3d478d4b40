// The lease thread claims messages, renews leases, enforces timeouts and sends settlements. It has
// its own connection and runs no application code, so a blocking handler cannot delay it.

import { workerData } from "node:worker_threads";
import { deferred } from "../async.js";
import { Connection } from "../connection.js";
import { statusOf } from "../errors.js";
import { newTurns } from "../prefetch.js";
import { Claimer, toDelivery } from "./claimer.js";
import { Leases } from "./leases.js";
import { Outbox } from "./outbox.js";
import type { ClaimParams, Command, ThreadData } from "./protocol.js";

const { config, workerId, port } = workerData as ThreadData;
const firstToken = deferred<string>();
let token: string | undefined;
const connection = new Connection(config, () => token ?? firstToken.promise);
const outbox = new Outbox(port);
const leases = new Leases(connection, outbox);
const requests = new Map<number, Claimer>();

async function claim(request: number, params: ClaimParams): Promise<void> {
  const claimer = new Claimer(connection, outbox, workerId, request, params);
  requests.set(request, claimer);
  try {
    const messages = await claimer.claim();
    const turns = params.prefetching ? newTurns(messages.length) : [];
    const result = messages.map((m, i) =>
      toDelivery(m, leases.add(m, params, claimer.sentAt, turns[i])),
    );
    outbox.emit({ type: "claimed", request, result });
  } catch (error) {
    outbox.emit({ type: "claimed", request, result: statusOf(error) });
  }
  requests.delete(request);
}

function apply(command: Command): void {
  if (command.type === "claim") {
    void claim(command.request, command.params);
  } else if (command.type === "abort") {
    requests.get(command.request)?.abort();
  } else if (command.type === "token") {
    token = command.token;
    firstToken.resolve(token);
  } else {
    leases.apply(command.key, command);
  }
}

port.on("message", (commands: Command[]) => commands.forEach(apply));
