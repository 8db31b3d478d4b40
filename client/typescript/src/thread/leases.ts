import { sharedNow } from "../async.js";
import type { Connection } from "../connection.js";
import { claimLost, notCommitted, type CancellationCause, type Status } from "../errors.js";
import type * as pb from "../gen/queuebox/v1/worker_service_pb.js";
import { releaseDelayMs } from "../isolation.js";
import type { Saved, SettleOutcome } from "../message.js";
import { maxTurnWaitMs, takeTurn, type Turn } from "../prefetch.js";
import { endsClaim } from "../status.js";
import { Heartbeat, type HeartbeatListener } from "./heartbeat.js";
import { Lease } from "./lease.js";
import type { Outbox } from "./outbox.js";
import type { ClaimParams, LeaseCommand, Settlement } from "./protocol.js";
import { save } from "./save.js";
import { Settler } from "./settler.js";
import { TransactionRenewer } from "./transaction-renewer.js";

/** Limits how often the timer scans all leases. */
const minTickMs = 10;
const expired = claimLost("the lease expired before the server confirmed a renewal");

/** Tracks every claim of a client from delivery to settlement, with one shared timer. */
export class Leases implements HeartbeatListener {
  readonly #leases = new Map<number, Lease>();
  readonly #runningSuspects = new Set<Lease>();
  /**
   * The ids of the suspects that have missed a turn while no other ran. Ordinary handlers may block
   * the event loop at every delivery, so the next delivery must wait for them.
   */
  readonly #missedTurns = new Set<string>();
  readonly #settler: Settler;
  readonly #transactions: TransactionRenewer;
  #heartbeat: Heartbeat | undefined;
  #nextKey = 0;
  #timer: NodeJS.Timeout | undefined;
  #tickAt = Infinity;

  constructor(
    readonly connection: Connection,
    readonly outbox: Outbox,
  ) {
    this.#transactions = new TransactionRenewer(connection, this.onRenewal.bind(this));
    this.#settler = new Settler(connection, outbox, (lease, result) =>
      this.#onSettled(lease, result),
    );
  }

  /** Starts renewing a claim. `sentAt` is when its request was sent. */
  add(claimed: pb.ClaimedMessage, params: ClaimParams, sentAt: number, turn?: Turn): Lease {
    const lease = new Lease(this.#nextKey++, claimed, params, sentAt, turn);
    lease.patient =
      lease.suspect && !params.prefetching && this.#missedTurns.delete(lease.messageId);
    this.#leases.set(lease.key, lease);
    this.#schedule(lease.dueAt);
    return lease;
  }

  apply(key: number, command: LeaseCommand): void {
    const lease = this.#leases.get(key);
    if (!lease) return;

    switch (command.type) {
      case "started":
        if (lease.suspect) this.#runningSuspects.add(lease);
        lease.startedAt = performance.now();
        lease.retry = command.retry;
        lease.turnEndsAt = Infinity;
        lease.timeoutMs = command.timeoutMs;
        lease.timeoutAt = performance.now() + lease.timeoutMs;
        lease.deadline = lease.validUntil;
        return this.#schedule(lease.dueAt);
      case "confirm":
        lease.confirming = true;
        if (lease.renewAt !== Infinity) lease.renewAt = lease.batchFrom = performance.now();
        return this.#schedule(lease.dueAt);
      case "save":
        return void this.#save(lease, command);
      case "shutdown":
        lease.shutdownSignalAt = performance.now() + command.timeoutMs * 0.8;
        lease.shutdownReleaseAt = performance.now() + command.timeoutMs * 0.9;
        return this.#schedule(lease.dueAt);
      case "transaction":
        lease.transactional = true;
        return;
      case "abandon":
        return this.#end(lease, claimLost("the worker stopped renewing the lease"));
      case "complete":
        // The server refuses the failure if the transaction committed (S6).
        return this.#settle(lease, lease.transactional ? lease.failed(notCommitted) : command);
      case "retry":
      case "dead-letter":
      case "release":
        return this.#settle(lease, command);
    }
  }

  onRenewal(lease: Lease, sentAt: number, result: pb.RenewResponse | Status): void {
    if (!("code" in result)) {
      lease.renewed(sentAt, result);
      if (lease.confirming && lease.startBy > sharedNow()) {
        lease.confirming = false;
        this.outbox.emit({ type: "confirmed", key: lease.key, startBy: lease.startBy });
      }
      if (result.cancelRequested && lease.state === "held") this.#signal(lease, "cancelled");
    } else if (lease.state === "held") {
      if (committed(lease, result)) return this.#end(lease, "COMPLETED");
      if (endsClaim(result)) return this.#lose(lease, result);
      if (!lease.transactional) this.outbox.warn("renewal failed; retrying", result.message);
      lease.renewSoon();
    }

    this.#schedule(lease.dueAt);
  }

  onRevocations(revocations: pb.Revocation[]): void {
    const byToken = new Map(revocations.map((revocation) => [revocation.claimToken, revocation]));
    for (const lease of this.#leases.values()) {
      const revocation = byToken.get(lease.claimToken);
      if (revocation?.messageId !== lease.messageId || lease.state !== "held") continue;
      if (!revocation.claimLost) this.#signal(lease, "cancelled");
      // A renewal distinguishes a commit from a loss.
      else if (lease.transactional) this.#transactions.renew(lease);
      else this.#lose(lease, claimLost("the server revoked it"));
    }
  }

  onClose(problem?: string): void {
    this.#heartbeat = undefined;
    if (problem && this.#leases.size > 0) this.outbox.warn("renewal failed; retrying", problem);
    // Renewing on a new stream also restores the server's signals.
    for (const lease of this.#leases.values()) this.renewSoon(lease);
  }

  renewSoon(lease: Lease): void {
    lease.renewSoon();
    this.#schedule(lease.dueAt);
  }

  #schedule(at: number): void {
    if (at >= this.#tickAt) return;
    clearTimeout(this.#timer);
    this.#tickAt = at;
    const delayMs = Math.min(Math.max(at - performance.now(), minTickMs), 60_000);
    this.#timer = setTimeout(() => this.#tick(), delayMs);
  }

  #tick(): void {
    const now = performance.now();
    const leases = [...this.#leases.values()];
    for (const lease of leases) if (lease.dueAt <= now) this.#enforceLimits(lease, now);

    const batch = leases.filter((lease) => lease.batchable && lease.batchFrom <= now);
    if (batch.some((lease) => lease.renewAt <= now)) {
      for (const lease of batch) lease.renewAt = lease.batchFrom = Infinity;
      this.#heartbeat ??= new Heartbeat(this.connection, this);
      this.#heartbeat.renew(batch);
    }

    this.#tickAt = Infinity;
    if (this.#leases.size === 0) this.#heartbeat?.close();
    else this.#schedule(leases.reduce((at, lease) => Math.min(at, lease.dueAt), now + 60_000));
  }

  #enforceLimits(lease: Lease, now: number): void {
    if (!lease.transactional && lease.deadline <= now) {
      this.#lose(lease, expired);
    } else if (lease.turn && lease.turnEndsAt <= now) {
      const keepsWaiting = lease.patient && this.#runningSuspects.size === 0;
      lease.turnEndsAt = keepsWaiting ? now + maxTurnWaitMs : Infinity;
      if (!keepsWaiting && takeTurn(lease.turn)) this.#takeBack(lease);
    } else if (lease.timeoutAt <= now && lease.startedAt !== undefined) {
      const error = `the handler timed out after ${lease.timeoutMs} ms`;
      this.#warn(lease, `${error}; it occupies its slot until it returns`);
      this.#force(lease, "timeout", lease.failed({ type: "retry", error }));
    } else if (lease.timeoutAt <= now) {
      this.#warn(
        lease,
        "the handler could not start, because the event loop is blocked; releasing the message",
      );
      this.#takeBack(lease);
    } else if (lease.shutdownReleaseAt <= now) {
      this.#force(lease, "shutdown", { type: "release" });
    } else if (lease.shutdownSignalAt <= now) {
      lease.shutdownSignalAt = Infinity;
      this.#signal(lease, "shutdown");
    } else if (lease.transactional && lease.renewAt <= now) {
      lease.renewAt = Infinity;
      this.#transactions.renew(lease);
    }
  }

  /**
   * Stores a checkpoint or progress. The renewal schedule is unchanged, because only a renewal on
   * the stream enables signals.
   */
  async #save(lease: Lease, saved: Saved): Promise<void> {
    const sequence = ++lease.sequence;
    const result = await save(this.connection, this.outbox, lease, sequence, saved);
    if (sequence !== lease.sequence) return; // The handler has stopped waiting for this save.

    const error = result && "code" in result ? result : undefined;
    if (error && endsClaim(error)) {
      if (lease.state === "held") this.onRenewal(lease, 0, error);
    } else if (result) {
      if ("cancelRequested" in result && result.cancelRequested && lease.state === "held") {
        this.#signal(lease, "cancelled");
      }
      this.outbox.emit({ type: "saved", key: lease.key, error });
    }
  }

  /** Releases a message whose handler has not started in time. */
  #takeBack(lease: Lease): void {
    if (lease.suspect && this.#runningSuspects.size === 0) this.#missedTurns.add(lease.messageId);
    const delayMs = lease.suspect ? releaseDelayMs() : undefined;
    this.#force(lease, "timeout", { type: "release", delayMs });
  }

  /** Settles without the handler. */
  #force(lease: Lease, cause: CancellationCause, settlement: Settlement): void {
    lease.forced = settlement;
    this.#signal(lease, cause, claimLost(`the worker ended the attempt (${cause})`));
    this.#settle(lease, settlement);
  }

  #settle(lease: Lease, settlement: Settlement): void {
    if (lease.state !== "held") return;
    if (lease.transactional) lease.deadline = performance.now() + lease.durationMs;
    // The timer is late if the process was suspended.
    if (lease.deadline <= performance.now()) return this.#lose(lease, expired);

    if (settlement.type === "release" && !settlement.delayMs) this.#warnIfInterrupted(lease);
    lease.state = "settling";
    this.#settler.add(lease, settlement);
  }

  /** The message keeps its place, and so blocks a handler if every stop interrupts it (K7). */
  #warnIfInterrupted(lease: Lease): void {
    if (lease.startedAt === undefined || lease.shutdownReleaseAt === Infinity) return;
    const ranMs = Math.round(performance.now() - lease.startedAt);
    this.#warn(lease, `interrupted by shutdown after ${ranMs} ms; releasing the message`);
  }

  #onSettled(lease: Lease, result: SettleOutcome | Status): void {
    if (lease.state === "ended") return;
    if (typeof result !== "string" && committed(lease, result))
      return this.#end(lease, "COMPLETED");
    if (typeof result === "string" && lease.transactional) this.#warn(lease, notCommitted.error);
    if (typeof result === "string" || endsClaim(result) || result.outcomeUnknown || lease.forced) {
      return this.#end(lease, result);
    }

    // The server refused the settlement but the claim is still valid, so renewal resumes.
    this.outbox.emit({ type: "rejected", key: lease.key, result });
    lease.state = "held";
    lease.renewSoon(100); // well before a refused completion is repeated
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
    this.#runningSuspects.delete(lease);
    this.outbox.emit({ type: "ended", key: lease.key, result });
  }

  #signal(lease: Lease, cause: CancellationCause, status?: Status): void {
    lease.signalled = true;
    this.outbox.emit({ type: "signal", key: lease.key, cause, status });
  }

  #warn(lease: Lease, text: string): void {
    this.outbox.warn(`${lease.description}: ${text}`);
  }
}

/** Reports whether a request failed because the lease's client transaction has committed. */
function committed(lease: Lease, { reason, metadata }: Status): boolean {
  return lease.transactional && reason === "CLAIM_SETTLED" && metadata?.outcome === "COMPLETED";
}
