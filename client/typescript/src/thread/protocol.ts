// The messages between the application thread and the lease thread.

import type { MessagePort } from "node:worker_threads";
import type { Config } from "../config.js";
import type { CancellationCause, Status } from "../errors.js";
import type { EnqueueRequest } from "../gen/queuebox/v1/producer_service_pb.js";
import type { Failure, MessageInfo, Saved, SettleOutcome } from "../message.js";
import type { Turn } from "../prefetch.js";
import type { RetryPolicy } from "../retry-policy.js";

export interface ThreadData {
  config: Config;
  workerId: string;
  port: MessagePort;
}

export interface ClaimParams {
  queue: string;
  maxMessages: number;
  leaseMs: number;
  waitMs: number;
  /** How long a claim can wait for its handler to start. */
  timeoutMs: number;
  /** Makes the first poll return at once, to show whether the server answers. */
  probe?: boolean;
  /** Gives each message a Turn, because it may have to wait for a handler. */
  prefetching?: boolean;
  /** Gives each suspect a Turn, because a blocked application thread cannot refuse it (K19). */
  isolating?: boolean;
}

export interface Delivery {
  /** Identifies the claim in later commands and events. */
  key: number;
  token: string;
  info: MessageInfo;
  payload: Uint8Array;
  checkpoint: Uint8Array;
  /** The sharedNow() after which the handler must wait for a renewal. */
  startBy: number;
  turn: Turn | undefined;
}

export type Settlement =
  | Failure
  | { type: "complete"; result?: Uint8Array; resultError?: string; followUps: EnqueueRequest[] };

export type LeaseCommand =
  | Settlement
  // The handler has started, so its timeout begins.
  | { type: "started"; timeoutMs: number; retry?: RetryPolicy }
  // The handler cannot start until the lease is renewed.
  | { type: "confirm" }
  // The handler saves a checkpoint or progress. A claim has one such command in progress at most.
  | ({ type: "save" } & Saved)
  // The worker must stop within timeoutMs.
  | { type: "shutdown"; timeoutMs: number }
  // A client transaction is about to complete the message.
  | { type: "transaction" }
  // The claim cannot be settled, so its lease is left to expire.
  | { type: "abandon" };

export type Command =
  | { type: "claim"; request: number; params: ClaimParams }
  | { type: "abort"; request: number }
  | { type: "token"; token: string }
  | (LeaseCommand & { key: number });

export type LeaseEvent =
  // The handler should stop. If status is set, the application can no longer settle the claim.
  | { type: "signal"; cause: CancellationCause; status?: Status }
  // The renewal that "confirm" requested has succeeded.
  | { type: "confirmed"; startBy: number }
  // The server has applied a "save", or has refused it while the claim is still held.
  | { type: "saved"; error?: Status }
  // The server rejected a settlement, and the claim is still held.
  | { type: "rejected"; result: Status }
  // The last event of every claim.
  | { type: "ended"; result: SettleOutcome | Status };

export type ThreadEvent =
  | { type: "claimed"; request: number; result: Delivery[] | Status }
  | { type: "health"; request: number; problem?: Status }
  | { type: "warning"; summary: string; detail?: string }
  | (LeaseEvent & { key: number });
