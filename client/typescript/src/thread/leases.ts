import type { Connection } from "../connection.js";
import { claimLost, type CancellationCause, type Status } from "../errors.js";
import type {
  ClaimedMessage,
  RenewResult,
  Revocation,
} from "../gen/queuebox/v1/worker_service_pb.js";
import type { SettleOutcome } from "../message.js";
import type { Progress } from "../progress.js";
import { endsClaim, fromItem } from "../status.js";
import { Heartbeat, type HeartbeatListener } from "./heartbeat.js";
import { Lease } from "./lease.js";
import type { Outbox } from "./outbox.js";
import type { ClaimParams, LeaseCommand, Settlement } from "./protocol.js";
import { Settler } from "./settler.js";

/** Limits how often the timer scans all leases. */
const minTickMs = 10;
const expired = claimLost("the lease expired before the server confirmed a renewal");

/** Tracks every claim of a client from delivery to settlement, with one shared timer. */
export class Leases implements HeartbeatListener {
  readonly #leases = new Map<number, Lease>();
  readonly #settler: Settler;
  #heartbeat: Heartbeat | undefined;
  #nextKey = 0;
  #timer: NodeJS.Timeout | undefined;
  #tickAt = Infinity;

  constructor(
    readonly connection: Connection,
    readonly outbox: Outbox,
    readonly workerId: string,
    readonly progress: Progress,
  ) {
    this.#settler = new Settler(connection, outbox, (lease, result) =>
      this.#onSettled(lease, result),
    );
  }

  /** Starts renewing a claim and returns its key. */
  add(claimed: ClaimedMessage, params: ClaimParams): number {
    const lease = new Lease(this.#nextKey++, claimed, params);
    this.#leases.set(lease.key, lease);
    this.#schedule(lease.dueAt);
    return lease.key;
  }

  readProgress(): void {
    this.progress.drain((key, event) =>
      this.apply(key, event === "started" ? { type: event } : { type: "complete", followUps: [] }),
    );
  }

  apply(key: number, command: LeaseCommand): void {
    const lease = this.#leases.get(key);
    if (!lease) return;
    switch (command.type) {
      case "started":
        lease.started = true;
        lease.timeoutAt = performance.now() + lease.timeoutMs;
        return;
      case "shutdown":
        lease.shutdownSignalAt = performance.now() + command.timeoutMs * 0.8;
        lease.shutdownReleaseAt = performance.now() + command.timeoutMs * 0.9;
        return this.#schedule(lease.dueAt);
      case "detach":
        if (lease.state === "held") lease.state = "detached";
        return;
      case "resume":
        if (lease.state === "detached") this.#resume(lease);
        return;
      case "committed":
        return this.#end(lease, "COMPLETED");
      case "abandon":
        return this.#end(lease, claimLost("the worker stopped renewing the lease"));
      case "complete":
      case "retry":
      case "dead-letter":
      case "release":
        return this.#settle(lease, command);
    }
  }

  onRenewal(lease: Lease, sentAt: number, outcome: RenewResult["outcome"] | undefined): void {
    if (outcome?.case === "renewed") {
      lease.renewed(sentAt, outcome.value);
      if (outcome.value.cancelRequested && lease.state === "held") this.#signal(lease, "cancelled");
    } else if (lease.state === "held") {
      const status = outcome?.value && fromItem(outcome.value);
      if (status && endsClaim(status)) return this.#lose(lease, status);
      this.outbox.warn("renewal failed; retrying", status?.message ?? "the response has no result");
      lease.renewSoon();
    }
    this.#schedule(lease.dueAt);
  }

  onRevocations(revocations: Revocation[]): void {
    const byToken = new Map(revocations.map((revocation) => [revocation.claimToken, revocation]));
    for (const lease of this.#leases.values()) {
      const revocation = byToken.get(lease.claimToken);
      if (revocation?.messageId !== lease.messageId || lease.state !== "held") continue;
      if (revocation.claimLost) this.#lose(lease, claimLost("the server revoked it"));
      else this.#signal(lease, "cancelled");
    }
  }

  onClose(problem?: string): void {
    this.#heartbeat = undefined;
    if (problem && this.#leases.size > 0) this.outbox.warn("renewal failed; retrying", problem);
    // Renewing on a new stream also restores the server's signals.
    for (const lease of this.#leases.values()) {
      lease.renewSoon();
      this.#schedule(lease.dueAt);
    }
  }

  #schedule(at: number): void {
    if (at >= this.#tickAt) return;
    clearTimeout(this.#timer);
    this.#tickAt = at;
    const delayMs = Math.min(Math.max(at - performance.now(), minTickMs), 60_000);
    this.#timer = setTimeout(() => this.#tick(), delayMs);
  }

  #tick(): void {
    this.readProgress();
    const now = performance.now();
    const leases = [...this.#leases.values()];
    for (const lease of leases) if (lease.dueAt <= now) this.#enforceLimits(lease, now);

    const batch = leases.filter((lease) => lease.state === "held" && lease.batchFrom <= now);
    if (batch.some((lease) => lease.renewAt <= now)) {
      for (const lease of batch) lease.renewAt = lease.batchFrom = Infinity;
      this.#heartbeat ??= new Heartbeat(this.connection, this.workerId, this);
      this.#heartbeat.renew(batch);
    }
    this.#tickAt = Infinity;
    if (this.#leases.size === 0) this.#heartbeat?.close();
    else this.#schedule(leases.reduce((at, lease) => Math.min(at, lease.dueAt), now + 60_000));
  }

  #enforceLimits(lease: Lease, now: number): void {
    if (lease.state === "held" && lease.deadline <= now) {
      this.#lose(lease, expired);
    } else if (lease.timeoutAt <= now && lease.started) {
      const error = `the handler timed out after ${lease.timeoutMs} ms`;
      this.#warn(lease, `${error}; it occupies its slot until it returns`);
      this.#force(lease, "timeout", { type: "retry", error });
    } else if (lease.timeoutAt <= now) {
      this.#warn(
        lease,
        "the handler could not start, because the event loop is blocked; releasing the message",
      );
      this.#force(lease, "timeout", { type: "release" });
    } else if (lease.shutdownReleaseAt <= now) {
      this.#force(lease, "shutdown", { type: "release" });
    } else if (lease.shutdownSignalAt <= now) {
      lease.shutdownSignalAt = Infinity;
      this.#signal(lease, "shutdown");
    }
  }

  /** Settles without the handler. A detached lease is settled after its transaction rolls back. */
  #force(lease: Lease, cause: CancellationCause, settlement: Settlement): void {
    lease.forced = settlement;
    this.#signal(lease, cause, claimLost(`the worker ended the attempt (${cause})`));
    this.#settle(lease, settlement);
  }

  #settle(lease: Lease, settlement: Settlement): void {
    if (lease.state !== "held") return;
    // The timer is late if the process was suspended.
    if (lease.deadline <= performance.now()) return this.#lose(lease, expired);
    lease.state = "settling";
    this.#settler.add(lease, settlement);
  }

  #onSettled(lease: Lease, result: SettleOutcome | Status): void {
    if (lease.state === "ended") return;
    if (typeof result === "string" || endsClaim(result) || result.outcomeUnknown || lease.forced) {
      return this.#end(lease, result);
    }
    this.outbox.emit({ type: "rejected", key: lease.key, result });
    this.#resume(lease);
  }

  #resume(lease: Lease): void {
    lease.state = "held";
    if (lease.forced) return this.#settle(lease, lease.forced);
    lease.renewSoon();
    this.#schedule(lease.dueAt);
  }

  #lose(lease: Lease, status: Status): void {
    this.#warn(lease, status.message);
    this.#signal(lease, "lost", status);
    this.#end(lease, status);
  }

  #end(lease: Lease, result: SettleOutcome | Status): void {
    lease.state = "ended";
    this.#leases.delete(lease.key);
    this.outbox.emit({ type: "ended", key: lease.key, result });
  }

  #signal(lease: Lease, cause: CancellationCause, status?: Status): void {
    this.outbox.emit({ type: "signal", key: lease.key, cause, status });
  }

  #warn(lease: Lease, text: string): void {
    const message = `queue "${lease.queue}", message ${lease.messageId}: ${text}`;
    this.outbox.emit({ type: "log", level: "warn", message });
  }
}
