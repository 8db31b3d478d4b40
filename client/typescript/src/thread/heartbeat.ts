import type { MessageInitShape } from "@bufbuild/protobuf";
import type { Transport } from "@connectrpc/connect";
import type { Connection } from "../connection.js";
import { errorText, statusOf, type Status } from "../errors.js";
import {
  WorkerService,
  type HeartbeatRequestSchema,
  type HeartbeatResponse,
  type RenewResponse,
  type RenewResult,
  type Revocation,
} from "../gen/queuebox/v1/worker_service_pb.js";
import { fromItem } from "../status.js";
import { callTimeoutMs, type Lease } from "./lease.js";

const maxRenewals = 1000;
const minPingTimeoutMs = 500;
const maxPatienceMs = 1000;

type Request = MessageInitShape<typeof HeartbeatRequestSchema>;
type Batch = { queue: string; leases: Lease[] };

export interface HeartbeatListener {
  onRenewal(lease: Lease, sentAt: number, result: RenewResponse | Status): void;
  /** Asks for the next renewal of a lease to come early. */
  renewSoon(lease: Lease): void;
  onRevocations(revocations: Revocation[]): void;
  /** Called once. Renewals that are still waiting or on the stream get no result. */
  onClose(problem?: string): void;
}

/**
 * One Heartbeat stream. It closes after a failure, and the listener then opens another.
 *
 * The server answers a stream's requests in order, so the stream carries one batch of renewals at a
 * time. A batch that has waited too long for its turn, as on a slow database, uses BatchRenew.
 */
export class Heartbeat {
  readonly #controller = new AbortController();
  readonly #unsent: Request[] = [];
  readonly #inFlight = new Map<
    bigint,
    { leases: Lease[]; sentAt: number; timer: NodeJS.Timeout }
  >();
  readonly #waiting = new Map<Batch, NodeJS.Timeout>();
  /** The leases that were renewed on this stream, and so receive its signals. */
  readonly #subscribed = new WeakSet<Lease>();
  #transport: Transport | undefined;
  #sequence = 0n;
  #wake = () => {};

  constructor(
    readonly connection: Connection,
    readonly listener: HeartbeatListener,
  ) {
    const { signal } = this.#controller;
    connection
      .use(callTimeoutMs, signal, async (transport, headers) => {
        this.#transport = transport;
        const method = WorkerService.method.heartbeat;
        const stream = await transport.stream(method, signal, undefined, headers, this.#requests());
        for await (const response of stream.message) if (!signal.aborted) this.#receive(response);
      })
      .then(
        () => this.close(),
        (error) => this.close(errorText(error)),
      );
  }

  renew(leases: Lease[]): void {
    if (this.#sequence === 0n) {
      // A ping needs no database, so its timeout soon ends a stream that a proxy holds back.
      const timeoutMs = leases.reduce((ms, l) => Math.min(ms, l.durationMs / 4), callTimeoutMs);
      this.#send("", [], Math.max(Math.ceil(timeoutMs), minPingTimeoutMs));
    }

    const byQueue = new Map<string, Lease[]>();
    for (const lease of leases) {
      if (!byQueue.has(lease.queue)) byQueue.set(lease.queue, []);
      byQueue.get(lease.queue)!.push(lease);
    }

    for (const [queue, group] of byQueue) {
      const patienceMs = group.reduce((ms, l) => Math.min(ms, l.durationMs / 10), maxPatienceMs);
      while (group.length > 0) {
        const batch = { queue, leases: group.splice(0, maxRenewals) };
        const timer = setTimeout(() => void this.#batchRenew(batch), patienceMs);
        this.#waiting.set(batch, timer);
      }
    }

    this.#sendNext();
  }

  close(problem?: string): void {
    if (this.#controller.signal.aborted) return;
    this.#controller.abort();
    this.#wake();

    for (const { timer } of this.#inFlight.values()) clearTimeout(timer);
    for (const timer of this.#waiting.values()) clearTimeout(timer);
    this.#waiting.clear();
    this.listener.onClose(problem);
  }

  /** Ends the wait of a batch, and returns the leases that may still be renewed together (K4). */
  #take(batch: Batch): Lease[] {
    clearTimeout(this.#waiting.get(batch));
    this.#waiting.delete(batch);
    for (const lease of batch.leases) if (!lease.batchable) this.listener.renewSoon(lease);
    return batch.leases.filter((lease) => lease.batchable);
  }

  #sendNext(): void {
    if ([...this.#inFlight.values()].some(({ leases }) => leases.length > 0)) return;
    for (const batch of this.#waiting.keys()) {
      const leases = this.#take(batch);
      for (const lease of leases) this.#subscribed.add(lease);
      if (leases.length > 0) return this.#send(batch.queue, leases);
    }
  }

  async #batchRenew(batch: Batch): Promise<void> {
    const leases = this.#take(batch);
    if (leases.length === 0) return;

    const request = { queue: batch.queue, items: leases.map(toItem) };
    const sentAt = performance.now();
    const response = await this.connection
      .callOnce(WorkerService.method.batchRenew, request, callTimeoutMs)
      .catch(statusOf);

    leases.forEach((lease, i) => {
      const result = "code" in response ? response : fromResult(response.results[i]);
      this.listener.onRenewal(lease, sentAt, result);
      if (!this.#subscribed.has(lease)) this.listener.renewSoon(lease);
    });
  }

  #send(queue: string, leases: Lease[], timeoutMs = callTimeoutMs): void {
    const sequence = ++this.#sequence;
    const timer = setTimeout(
      () => this.#reconnect(`no response within ${timeoutMs} ms`),
      timeoutMs,
    );
    this.#inFlight.set(sequence, { leases, sentAt: performance.now(), timer });
    this.#unsent.push({ sequence, queue, renewals: leases.map(toItem) });
    this.#wake();
  }

  async *#requests(): AsyncIterable<Request> {
    while (!this.#controller.signal.aborted) {
      const request = this.#unsent.shift();
      if (request) yield request;
      else await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  #receive({ sequence, results, revocations, draining }: HeartbeatResponse): void {
    const request = this.#inFlight.get(sequence);
    this.#inFlight.delete(sequence);
    clearTimeout(request?.timer);

    request?.leases.forEach((lease, i) =>
      this.listener.onRenewal(lease, request.sentAt, fromResult(results[i])),
    );
    if (revocations.length > 0) this.listener.onRevocations(revocations);

    if (draining) this.#reconnect();
    else this.#sendNext();
  }

  #reconnect(problem?: string): void {
    if (this.#transport) this.connection.rotate(this.#transport);
    this.close(problem);
  }
}

function toItem({ messageId, claimToken }: Lease) {
  return { messageId, claimToken };
}

function fromResult(result: RenewResult | undefined): RenewResponse | Status {
  const outcome = result?.outcome;
  if (outcome?.case === "renewed") return outcome.value;
  if (outcome?.case === "error") return fromItem(outcome.value);
  return { code: "INTERNAL", message: "the response has no result" };
}
