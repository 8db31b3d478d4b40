import type { MessageInitShape } from "@bufbuild/protobuf";
import type { Transport } from "@connectrpc/connect";
import type { Connection } from "../connection.js";
import { errorText } from "../errors.js";
import {
  WorkerService,
  type HeartbeatRequestSchema,
  type HeartbeatResponse,
  type RenewResult,
  type Revocation,
} from "../gen/queuebox/v1/worker_service_pb.js";
import { callTimeoutMs, type Lease } from "./lease.js";

const maxRenewals = 1000;
const minPingTimeoutMs = 500;

type Request = MessageInitShape<typeof HeartbeatRequestSchema>;

export interface HeartbeatListener {
  onRenewal(lease: Lease, sentAt: number, outcome: RenewResult["outcome"] | undefined): void;
  onRevocations(revocations: Revocation[]): void;
  /** Called once. Renewals that are still in flight get no result. */
  onClose(problem?: string): void;
}

/** One Heartbeat stream. It closes after a failure, and the listener then opens another. */
export class Heartbeat {
  readonly #controller = new AbortController();
  readonly #unsent: Request[] = [];
  readonly #inFlight = new Map<
    bigint,
    { leases: Lease[]; sentAt: number; timer: NodeJS.Timeout }
  >();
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
      while (group.length > 0) this.#send(queue, group.splice(0, maxRenewals));
    }
  }

  close(problem?: string): void {
    if (this.#controller.signal.aborted) return;
    this.#controller.abort();
    this.#wake();
    for (const { timer } of this.#inFlight.values()) clearTimeout(timer);
    this.listener.onClose(problem);
  }

  #send(queue: string, leases: Lease[], timeoutMs = callTimeoutMs): void {
    const sequence = ++this.#sequence;
    const timer = setTimeout(
      () => this.#reconnect(`no response within ${timeoutMs} ms`),
      timeoutMs,
    );
    this.#inFlight.set(sequence, { leases, sentAt: performance.now(), timer });
    const renewals = leases.map(({ messageId, claimToken }) => ({ messageId, claimToken }));
    this.#unsent.push({ sequence, queue, renewals });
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
      this.listener.onRenewal(lease, request.sentAt, results[i]?.outcome),
    );
    if (revocations.length > 0) this.listener.onRevocations(revocations);
    if (draining) this.#reconnect();
  }

  #reconnect(problem?: string): void {
    if (this.#transport) this.connection.rotate(this.#transport);
    this.close(problem);
  }
}
