import type { StandardSchemaV1 } from "@standard-schema/spec";
import { timestampDate } from "@bufbuild/protobuf/wkt";
import { backoff, sleep } from "./async.js";
import {
  BatchCalls,
  split,
  startError,
  startMessages,
  type Batch,
  type CancelledBatch,
  type Member,
} from "./batch.js";
import { claim, type Claim, type ClaimOptions } from "./claim.js";
import { json, type Codec } from "./codec.js";
import type { Context } from "./config.js";
import { maxPollMs, type Connection, type RetryOptions } from "./connection.js";
import {
  checkSettings,
  declareQueue,
  type BackgroundDeclarations,
  type Declaration,
  type QueueSettings,
} from "./declare.js";
import { Encoding } from "./encoding.js";
import { MessageFailedError, QueueBoxError, ResultDroppedError, type Status } from "./errors.js";
import { AdminService } from "./gen/queuebox/v1/admin_service_pb.js";
import * as pb from "./gen/queuebox/v1/message_pb.js";
import { ProducerService } from "./gen/queuebox/v1/producer_service_pb.js";
import type { LeaseThread } from "./lease-thread.js";
import { listMessages, repair, type ListOptions, type MessagePage } from "./listing.js";
import {
  anyTask,
  checkCombination,
  enqueueRules,
  generateKey,
  resultDropped,
  taskAttribute,
  toInt64,
  type EnqueueOptions,
  type MessageSnapshot,
  type MessageState,
  type Outgoing,
  type Recorder,
} from "./message.js";
import {
  scheduleRules,
  Schedules,
  type Schedule,
  type ScheduleOptions,
  type ScheduleTiming,
} from "./schedule.js";
import type { Selection } from "./selection.js";
import { toQueueStats, type QueueStats } from "./stats.js";
import * as v from "./validate.js";

/** @internal What a queue needs from its Client. */
export interface Backend extends Context {
  readonly connection: Connection;
  readonly thread: LeaseThread;
  readonly declarations: BackgroundDeclarations;
  readonly recorder: Recorder | undefined;
  send(
    messages: Outgoing[],
    batch: boolean,
    signal?: AbortSignal,
  ): Promise<{ messageId: string; duplicate: boolean }[]>;
}

export interface TaskOptions<Data, Result, Input = Data> {
  /** Encodes payloads. The default is `json`. */
  codec?: Codec<Input>;
  /** Encodes results. The default is `json`. */
  resultCodec?: Codec<Result>;
  /**
   * A validator that implements https://standardschema.dev. Enqueuing an invalid payload fails.
   * A worker that receives one retries it with the code `decode_error`.
   */
  schema?: StandardSchemaV1<Input, Data>;
  /** Validates results. A worker completes the message without an invalid one. */
  resultSchema?: StandardSchemaV1<Result>;
}

export interface QueueOptions<Data, Result, Input = Data> extends TaskOptions<Data, Result, Input> {
  /**
   * A worker declares these settings before its first claim, and a producer in the background after
   * its first enqueue. See {@link Queue.declare}.
   */
  settings?: QueueSettings;
}

export interface CallOptions {
  /** Makes the call reject with the signal's reason. The request may still be applied. */
  signal?: AbortSignal;
}

export interface WaitOptions extends CallOptions {
  /** How long to wait. By default there is no limit, even while the server is unavailable. */
  timeoutMs?: number;
}

/** A message id or an idempotency key. */
export type Target = string | { idempotencyKey: string };

/** A stored message. */
export interface Enqueued<Result> {
  readonly id: string;
  /** True if the idempotency key matched an existing message. `id` then identifies that message. */
  readonly duplicate: boolean;
  /** See {@link Task.result}. */
  result(options?: WaitOptions): Promise<Result>;
  /** See {@link Task.state}. */
  state(options?: CallOptions): Promise<MessageSnapshot<Result>>;
  /** See {@link Task.cancel}. */
  cancel(options?: CallOptions): Promise<MessageState>;
}

/** The result of {@link Task.startBatch}. */
export interface StartedBatch<Result> {
  /** Identifies the batch in the callback's queue. It is empty if there were no members. */
  readonly key: string;
  readonly memberIds: string[];
  readonly callback: Enqueued<Result>;
}

const callRules = { signal: v.signal };

/** The time allowed for the last response to arrive after a wait has ended. */
const responseMarginMs = 2000;

/**
 * A kind of message with typed payloads and results. Create one with `queue.task`. A Queue is itself
 * a task without a name. The methods reject with a QueueBoxError.
 */
export class Task<Data = unknown, Result = unknown, Input = Data> {
  readonly queueName: string;
  readonly taskName: string | undefined;
  /** @internal */
  readonly client: Backend;
  /** @internal */
  readonly settings: QueueSettings | undefined;
  /** The codec and schema of payloads. TypeScript infers the type of `job.data` from it. */
  readonly payloads: Encoding<Data>;
  /** @internal */
  readonly results: Encoding<Result>;

  /** @internal */
  constructor(
    client: Backend,
    queueName: string,
    taskName: string | undefined,
    options: QueueOptions<Data, Result, Input>,
  ) {
    const codec = v.having("a Codec", "contentType", "encode", "decode");
    const schema = v.having("a Standard Schema", "~standard");
    v.check("queue", queueName, v.name);
    v.checkOptions(options, {
      codec,
      resultCodec: codec,
      schema,
      resultSchema: schema,
      settings: v.object,
    });
    checkSettings(options.settings ?? {});

    this.queueName = queueName;
    this.taskName = taskName;
    this.settings = options.settings;
    this.client = client;
    this.payloads = new Encoding(options.codec ?? json, options.schema);
    this.results = new Encoding(options.resultCodec ?? json, options.resultSchema);
  }

  /**
   * Stores a message. The server's default payload limit is 1 MiB. After an error, check
   * `QueueBoxError.outcomeUnknown` before you enqueue the message again.
   */
  async enqueue(
    data: Input,
    options: EnqueueOptions & CallOptions = {},
  ): Promise<Enqueued<Result>> {
    v.check("options", options, v.object);
    const { signal, ...messageOptions } = options;
    const [sent] = await this.#send([this.prepare(data, messageOptions)], false, { signal });
    return sent!;
  }

  /**
   * Stores up to 1,000 messages atomically, and returns one result for each, in order. For messages
   * that a callback waits for, use {@link startBatch}.
   */
  async enqueueBatch(
    messages: readonly (EnqueueOptions & { data: Input })[],
    options: CallOptions = {},
  ): Promise<Enqueued<Result>[]> {
    v.check("messages", messages, v.array);
    const prepared = Array.from(messages, (message, i) => {
      v.check(`requests[${i}]`, message, v.having("an object with a data property", "data"));
      const { data, ...messageOptions } = message;
      return this.prepare(data, messageOptions, `requests[${i}].`);
    });
    return this.#send(prepared, true, options);
  }

  /** Returns a message for this queue, to pass to `startBatch` on any queue. */
  member(data: Input, options: EnqueueOptions = {}): Member {
    return { queueName: this.queueName, message: this.prepare(data, options) };
  }

  /**
   * Stores any number of members, and a callback in this queue that runs once they have all
   * finished. `data` and `options` describe the callback, whose handler reads `job.batchOutcome`.
   * Without members there is no batch: the callback runs at once, and its counts are 0.
   *
   * A batch of 1,000 or more members, or of more than 8 MiB, takes several requests, and the
   * callback is in the last. If one fails or is aborted, some members may therefore run without a
   * callback. The QueueBoxError's `metadata.batch_key` has the key. Cancel the batch, or finish it:
   * repeat the call with that key as `idempotencyKey`, and the same members in the same order.
   *
   * Without `idempotencyKey`, each call generates a key. Choose one to recover from a crash too.
   */
  async startBatch(
    members: readonly Member[],
    data: Input,
    options: Omit<EnqueueOptions, "afterBatch"> & CallOptions = {},
  ): Promise<StartedBatch<Result>> {
    v.check("options", options, v.object);
    const { signal, ...given }: EnqueueOptions & CallOptions = options;
    if (given.afterBatch) throw v.invalid("afterBatch", "is set by startBatch");

    const key = given.idempotencyKey || generateKey("batch");
    const last = this.prepare(data, { ...given, idempotencyKey: key, afterBatch: key });
    const messages = startMessages(key, members, last);
    for (const message of messages) await message.validate();

    const sent: Enqueued<Result>[] = [];
    const parts = [...split(messages)];
    try {
      for (const part of parts) sent.push(...(await this.#store(part, true, { signal })));
    } catch (error) {
      // A single request is atomic, so its abort can keep the signal's reason.
      if (parts.length === 1 && !(error instanceof QueueBoxError)) throw error;
      throw startError(error, key, sent.length > 0);
    }

    const callback = sent.pop()!;
    return {
      key: sent.length > 0 ? key : "",
      memberIds: sent.map(({ id }) => id),
      // A generated key can match only an earlier try of this call.
      callback: { ...callback, duplicate: callback.duplicate && !!given.idempotencyKey },
    };
  }

  /** Returns a batch whose home is this queue, or rejects with the reason `BATCH_NOT_FOUND`. */
  async getBatch(key: string, options: CallOptions = {}): Promise<Batch> {
    return new BatchCalls(this.client.connection, this.queueName, key, options).get();
  }

  /**
   * Closes a batch, and cancels first its callbacks and then its unfinished members. A running
   * member stays unfinished until its handler stops. A large batch takes several requests, each
   * with its own timeout. After an error, call this method again.
   */
  async cancelBatch(key: string, options: CallOptions = {}): Promise<CancelledBatch> {
    return new BatchCalls(this.client.connection, this.queueName, key, options).cancel();
  }

  /** Stops the dead and cancelled members of a batch from holding its callbacks. */
  async acceptBatchFailures(key: string, options: CallOptions = {}): Promise<Batch> {
    return new BatchCalls(this.client.connection, this.queueName, key, options).acceptFailures();
  }

  /**
   * Waits until a message is completed and returns its result, or undefined if the result is empty.
   * It rejects with a MessageFailedError if the message is dead or cancelled, with a
   * ResultDroppedError if the result could not be stored, and with the code `DEADLINE_EXCEEDED` if
   * the message is still unfinished after `timeoutMs`.
   */
  async result(target: Target, options: WaitOptions = {}): Promise<Result> {
    v.checkOptions(options, { ...callRules, timeoutMs: v.milliseconds(0, Infinity) });
    const { timeoutMs = Infinity, signal } = options;
    const deadline = performance.now() + timeoutMs;
    const remaining = () => Math.max(deadline - performance.now(), 0);
    const onRetry = ({ message }: Status) =>
      this.client.log(
        "warn",
        `waiting for a result in queue "${this.queueName}" failed; retrying`,
        message,
      );

    for (;;) {
      const call = { timeoutMs: remaining() + responseMarginMs, signal, onRetry };
      const { id, state, result, ...status } = await this.#wait(target, remaining, call);
      if (state === "COMPLETED" && status.reasonCode === resultDropped) {
        throw new ResultDroppedError(id, status.lastError);
      }
      if (state === "COMPLETED") return result as Result;
      if (state === "DEAD" || state === "CANCELLED") {
        const { deadReason, reasonCode, lastError, replacedBy } = status;
        throw new MessageFailedError(id, state, deadReason, reasonCode, lastError, replacedBy);
      }

      // If the message is deleted, its idempotency key can refer to a new message.
      target = id;
      // A draining server responds without waiting.
      await sleep(Math.min(backoff(1), remaining()), signal);
      if (remaining() === 0) {
        throw new QueueBoxError({
          code: "DEADLINE_EXCEEDED",
          message: `message ${id} is still ${state} after ${timeoutMs} ms; wait longer, or check that a worker serves queue "${this.queueName}"`,
        });
      }
    }
  }

  /** Returns a message's current state without waiting. It rejects if the message is not found. */
  async state(target: Target, options: CallOptions = {}): Promise<MessageSnapshot<Result>> {
    v.checkOptions(options, callRules);
    return this.#wait(target, () => 0, options);
  }

  async #wait(
    target: Target,
    waitMs: () => number,
    options: RetryOptions,
  ): Promise<MessageSnapshot<Result>> {
    const { case: field, value } = parseTarget(target);
    const response = await this.client.connection.call(
      ProducerService.method.waitMessage,
      () => ({
        queue: this.queueName,
        [field]: value,
        waitMs: toInt64(Math.min(waitMs(), maxPollMs)),
      }),
      options,
    );

    const { result, deadReason, createTime, claimTime, finishTime } = response;
    return {
      id: response.messageId,
      state: pb.MessageState[response.state] as MessageState,
      finished: response.finished,
      result: result.length > 0 ? await this.results.decode("result", result) : undefined,
      deadReason: deadReason ? pb.DeadReason[deadReason] : "",
      reasonCode: response.reasonCode,
      lastError: response.lastError,
      refused: response.refused,
      attempt: response.attempt,
      createTime: createTime && timestampDate(createTime),
      claimTime: claimTime && timestampDate(claimTime),
      finishTime: finishTime && timestampDate(finishTime),
      progress: response.progress,
      replacedBy: response.replacedBy,
    };
  }

  /**
   * Cancels a message and returns its state. `PROCESSING` means that the worker was asked to stop,
   * but can still complete the message. A finished message keeps its state.
   */
  async cancel(target: Target, options: CallOptions = {}): Promise<MessageState> {
    v.checkOptions(options, callRules);
    const request = { queue: this.queueName, target: parseTarget(target) };
    const { state } = await this.client.connection.call(
      ProducerService.method.cancel,
      () => request,
      options,
    );
    return pb.MessageState[state] as MessageState;
  }

  /**
   * Returns a page of the messages of a task, or of a queue and all its tasks. It needs the observer
   * role, or the admin role with `includeData`. A page can take several requests, each with its own
   * timeout.
   *
   * It rejects with the reason `QUEUE_NOT_FOUND` if the queue does not exist yet, and with
   * `INVALID_ARGUMENT` for the task `*` or a condition that is empty or undefined.
   */
  async listMessages(options: ListOptions & CallOptions = {}): Promise<MessagePage<Data>> {
    return listMessages(this, options);
  }

  /**
   * Makes the selected dead letters pending again, and returns their number. It ignores the id of a
   * message that is missing or not dead. It needs the operator role, and either `all` or a condition
   * other than `statuses`. Its scope and errors are those of {@link listMessages}.
   *
   * A large redrive takes several requests, each with its own timeout. After an error, such as
   * `QUEUE_FULL`, some messages may have changed; repeat the call for the rest.
   */
  async redrive(selection: Selection & CallOptions): Promise<number> {
    return repair(this, "redrive", selection);
  }

  /**
   * Permanently deletes the selected messages, except claimed ones, and returns their number. It
   * needs the admin role. The selection must have `ids` or `statuses`, so that waiting messages are
   * not deleted by accident. In other respects it is like {@link redrive}.
   */
  async purge(selection: Selection & CallOptions): Promise<number> {
    return repair(this, "purge", selection);
  }

  /**
   * Stores a schedule that enqueues `data`, up to 64 KiB, at each tick, or replaces its definition.
   * It is safe to call at every start: no tick is repeated, and a paused schedule stays paused. The
   * name has up to 200 bytes. All tasks of a queue share its schedules.
   */
  async putSchedule(
    name: string,
    data: Input,
    options: ScheduleOptions & CallOptions,
  ): Promise<Schedule> {
    const schedules = this.#schedules(options, scheduleRules);
    const { contentType, attributes } = options;
    return schedules.put(name, this.prepare(data, { contentType, attributes }), options);
  }

  /** Returns a schedule, or rejects with the reason `SCHEDULE_NOT_FOUND`. */
  async getSchedule(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#schedules(options).call("get", name);
  }

  /** Returns all schedules of the queue, including those in the server's configuration file. */
  async listSchedules(options: CallOptions = {}): Promise<Schedule[]> {
    return this.#schedules(options).list();
  }

  /**
   * Deletes a schedule and keeps its messages. It succeeds if there is no such schedule or queue, so
   * it is safe to call at every start.
   */
  async deleteSchedule(name: string, options: CallOptions = {}): Promise<void> {
    await this.#schedules(options).delete(name);
  }

  /** Stops a schedule from enqueueing messages. */
  async pauseSchedule(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#schedules(options).call("pause", name);
  }

  /** Continues a paused schedule. The ticks during the pause are not enqueued. */
  async resumeSchedule(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#schedules(options).call("resume", name);
  }

  /** Enqueues a schedule's message now, even if it is paused, and returns the message's id. */
  async runSchedule(
    name: string,
    options: CallOptions & { idempotencyKey?: string } = {},
  ): Promise<string> {
    return this.#schedules(options, { idempotencyKey: v.text }).run(name, options.idempotencyKey);
  }

  /** Returns the next ticks of a named schedule or of a timing: 5 by default, and at most 100. */
  async previewSchedule(
    target: string | ScheduleTiming,
    options: CallOptions & { count?: number } = {},
  ): Promise<Date[]> {
    return this.#schedules(options, { count: v.integer(0, 100) }).preview(target, options.count);
  }

  #schedules(options: CallOptions, rules: Record<string, v.Rule> = {}): Schedules {
    v.checkOptions(options, { ...rules, ...callRules });
    const { connection, recorder } = this.client;
    return new Schedules(connection, this.queueName, options.signal, recorder !== undefined);
  }

  /** @internal */
  prepare(data: Input, options: EnqueueOptions, prefix = ""): Outgoing {
    v.checkOptions(options, enqueueRules, prefix);
    checkCombination(this.queueName, options, prefix);

    const payload = this.payloads.encode(`${prefix}payload`, data);
    const task = this.taskName && {
      attributes: { ...options.attributes, [taskAttribute]: this.taskName },
    };
    if ((this.taskName ?? options.attributes?.[taskAttribute]) === anyTask) {
      throw v.invalid(`${prefix}task`, `cannot be "${anyTask}", which only registers a handler`);
    }

    return {
      queue: this.queueName,
      data,
      options: { ...options, ...task },
      payload,
      contentType: options.contentType ?? this.payloads.codec.contentType,
      validate: () => this.payloads.validate(`${prefix}payload`, payload),
      validateNow: () => this.payloads.validateNow(`${prefix}payload`, payload),
      declare: () => this.settings && this.client.declarations.start(this.queueName, this.settings),
    };
  }

  async #send(
    messages: Outgoing[],
    batch: boolean,
    options: CallOptions,
  ): Promise<Enqueued<Result>[]> {
    if (this.payloads.schema) for (const message of messages) await message.validate();
    return this.#store(messages, batch, options);
  }

  async #store(
    messages: Outgoing[],
    batch: boolean,
    options: CallOptions,
  ): Promise<Enqueued<Result>[]> {
    v.checkOptions(options, callRules);
    if ((process as { _exiting?: boolean })._exiting) {
      this.client.log("error", 'an "exit" listener cannot enqueue; use "beforeExit" instead');
    }

    const responses = await this.client.tracer.send(this.queueName, messages.length, () =>
      this.client.send(messages, batch, options.signal),
    );
    return responses.map(({ messageId: id, duplicate }) => ({
      id,
      duplicate,
      result: (options) => this.result(id, options),
      state: (options) => this.state(id, options),
      cancel: (options) => this.cancel(id, options),
    }));
  }
}

/** A queue with typed payloads and results. Create one with `client.queue`. */
export class Queue<Data = unknown, Result = unknown, Input = Data> extends Task<
  Data,
  Result,
  Input
> {
  get name(): string {
    return this.queueName;
  }

  /**
   * Returns a named task, whose messages have the attribute `queuebox-task`. It shares the queue's
   * settings, concurrency limit and default codecs, but not its types or schemas. The name `*`
   * serves only to register a handler for all other tasks.
   */
  task<D = unknown, R = unknown, I = D>(
    name: string,
    options: TaskOptions<D, R, I> = {},
  ): Task<D, R, I> {
    v.check("task", name, v.name);
    const codecs = {
      codec: this.payloads.codec,
      resultCodec: this.results.codec,
    } as typeof options;
    return new Task(this.client, this.queueName, name, {
      ...codecs,
      ...options,
      settings: this.settings,
    });
  }

  /**
   * Creates the queue with these settings. If it exists and the caller has the worker role, they
   * replace its previous declaration, unless a worker made that at its start. Logs a warning for
   * each setting that does not take effect.
   */
  async declare(
    settings: QueueSettings = this.settings ?? {},
    options: CallOptions = {},
  ): Promise<Declaration> {
    checkSettings(settings);
    v.checkOptions(options, callRules);
    if (this.client.recorder) return { applied: true, differences: [] };
    const request = { ...settings, deferToWorkers: true };
    return declareQueue(this.client, this.queueName, request, options);
  }

  /**
   * Returns the queue's message counts, which can be half a second old. It needs the observer role,
   * and rejects with the reason `QUEUE_NOT_FOUND` if the queue does not exist yet.
   */
  async stats(options: CallOptions = {}): Promise<QueueStats> {
    v.checkOptions(options, callRules);
    const request = { queue: this.queueName };
    const { getQueueStats } = AdminService.method;
    return toQueueStats(await this.client.connection.call(getQueueStats, () => request, options));
  }

  /**
   * Stops deliveries to all workers. Running handlers, enqueues and schedules continue. It needs
   * the operator role, and rejects as {@link stats} does.
   */
  async pause(options: CallOptions = {}): Promise<void> {
    v.checkOptions(options, callRules);
    const request = { queue: this.queueName };
    await this.client.connection.call(AdminService.method.pauseQueue, () => request, options);
  }

  /** Ends a pause, if there is one. It needs the operator role, and rejects as {@link stats} does. */
  async resume(options: CallOptions = {}): Promise<void> {
    v.checkOptions(options, callRules);
    const request = { queue: this.queueName };
    await this.client.connection.call(AdminService.method.resumeQueue, () => request, options);
  }

  /**
   * Claims messages without a Worker. Each claim is renewed, and keeps the process alive, until you
   * settle it. Undecodable messages are retried and omitted. The result can be empty.
   */
  claim(options: ClaimOptions = {}): Promise<Claim<Data, Result>[]> {
    return claim(this.client.thread, this, options);
  }
}

function parseTarget(target: Target) {
  const parsed =
    typeof target === "object" && target !== null
      ? { case: "idempotencyKey" as const, value: target.idempotencyKey }
      : { case: "messageId" as const, value: target };
  v.check(parsed.case, parsed.value, v.name);
  return parsed;
}
