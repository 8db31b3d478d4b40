import { createHash } from "node:crypto";
import { timestampDate } from "@bufbuild/protobuf/wkt";
import type { Connection } from "./connection.js";
import { QueueBoxError, statusOf } from "./errors.js";
import {
  ProducerService,
  type Batch as StoredBatch,
} from "./gen/queuebox/v1/producer_service_pb.js";
import { checkCombination, type BatchOutcome, type Outgoing } from "./message.js";
import * as v from "./validate.js";

/** The progress of a batch. */
export interface Batch extends BatchOutcome {
  /** The home queue, which holds the batch's callbacks. */
  readonly queue: string;
  readonly key: string;
  /** The members that are pending or running, await ingestion or were refused. */
  readonly unfinished: number;
  readonly waitingCallbacks: number;
  /** True if a callback has been released. */
  readonly released: boolean;
  /** True if `cancelBatch` was called. */
  readonly cancelRequested: boolean;
  readonly createTime: Date;
}

export interface CancelledBatch extends Batch {
  /** The queues in which the caller lacks the producer role. Their members were not cancelled. */
  readonly skippedQueues: string[];
}

/** A message for `startBatch`. Create one with `queue.member`. */
export interface Member {
  readonly queueName: string;
  /** @internal */
  readonly message: Outgoing;
}

/** A request holds at most this much, unless a single message is larger. */
const maxMessages = 1000;
const maxBytes = 8 << 20;

/** @internal Returns the members followed by the callback, each with an idempotency key. */
export function startMessages(
  key: string,
  members: readonly Member[],
  callback: Outgoing,
): Outgoing[] {
  v.check("members", members, v.array);
  if (members.length === 0) {
    const options = { ...callback.options };
    delete options.afterBatch;
    delete options.requireSuccess;
    return [{ ...callback, options }];
  }

  // The hash keeps the keys short, and apart from those of a batch with another home.
  const prefix = createHash("sha256").update(`${callback.queue}\0${key}`).digest("hex");
  const messages = Array.from(members, (member, i) => {
    v.check(`members[${i}]`, member, v.having("a result of queue.member", "queueName", "message"));
    const { message } = member;
    if (message.options.batchKey) {
      throw v.invalid(`members[${i}].batchKey`, "and batchQueue are set by startBatch");
    }

    const options = {
      ...message.options,
      idempotencyKey: message.options.idempotencyKey || `batch-${prefix.slice(0, 32)}-${i}`,
      batchKey: key,
      batchQueue: callback.queue,
    };
    checkCombination(message.queue, options, `members[${i}].`);
    return { ...message, options };
  });

  return [...messages, callback];
}

/** @internal Yields the messages of each BatchEnqueue call. */
export function* split(messages: Outgoing[]): Generator<Outgoing[]> {
  let part: Outgoing[] = [];
  let total = 0;
  for (const message of messages) {
    const bytes = message.payload.length + Buffer.byteLength(JSON.stringify(message.options));
    if (part.length === maxMessages || (part.length > 0 && total + bytes > maxBytes)) {
      yield part;
      part = [];
      total = 0;
    }
    part.push(message);
    total += bytes;
  }
  yield part;
}

/** @internal Adds the batch's key to the failure or abort of one of its requests. */
export function startError(cause: unknown, key: string, partlyStored: boolean): QueueBoxError {
  const status = statusOf(cause);
  const aborted = !(cause instanceof QueueBoxError);
  return new QueueBoxError(
    {
      ...status,
      code: aborted ? "CANCELLED" : status.code,
      message: `${status.message} (batch key ${key})`,
      metadata: { ...status.metadata, batch_key: key },
      outcomeUnknown: aborted || partlyStored || cause.outcomeUnknown,
    },
    { cause },
  );
}

/** @internal The calls for one batch. */
export class BatchCalls {
  readonly #request: { queue: string; batchKey: string };

  constructor(
    readonly connection: Connection,
    queue: string,
    batchKey: string,
    readonly options: { signal?: AbortSignal },
  ) {
    v.check("batchKey", batchKey, v.name);
    v.checkOptions(options, { signal: v.signal });
    this.#request = { queue, batchKey };
  }

  async get(): Promise<Batch> {
    const { getBatch } = ProducerService.method;
    const response = await this.connection.call(getBatch, () => this.#request, this.options);
    return toBatch(response.batch!);
  }

  async acceptFailures(): Promise<Batch> {
    const { acceptBatchFailures } = ProducerService.method;
    const response = await this.connection.call(
      acceptBatchFailures,
      () => this.#request,
      this.options,
    );
    return toBatch(response.batch!);
  }

  async cancel(): Promise<CancelledBatch> {
    const { cancelBatch } = ProducerService.method;
    const request = { ...this.#request, resumeToken: "" };
    const skipped = new Set<string>();
    for (;;) {
      const response = await this.connection.call(cancelBatch, () => request, this.options);
      for (const queue of response.skippedQueues) skipped.add(queue);
      if (!response.more)
        return { ...toBatch(response.batch!), skippedQueues: [...skipped].sort() };
      request.resumeToken = response.resumeToken;
    }
  }
}

function toBatch(batch: StoredBatch): Batch {
  return {
    queue: batch.queue,
    key: batch.batchKey,
    unfinished: Number(batch.unfinishedCount),
    completed: Number(batch.completedCount),
    dead: Number(batch.deadCount),
    cancelled: Number(batch.cancelledCount),
    waitingCallbacks: Number(batch.waitingCallbackCount),
    released: batch.released,
    cancelRequested: batch.cancelled,
    // A batch has no time until its first member has been ingested.
    createTime: batch.createTime ? timestampDate(batch.createTime) : new Date(0),
  };
}
