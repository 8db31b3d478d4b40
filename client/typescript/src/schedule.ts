import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { timestampDate } from "@bufbuild/protobuf/wkt";
import type { Connection } from "./connection.js";
import { QueueBoxError, statusOf } from "./errors.js";
import * as pb from "./gen/queuebox/v1/admin_service_pb.js";
import { generateKey, toInt64, type Outgoing } from "./message.js";
import * as v from "./validate.js";

/** When a schedule ticks. Set either `cron` or `everyMs`. */
export interface ScheduleTiming {
  /** A five-field cron expression, or a descriptor such as `@daily`. */
  cron?: string;
  /** The IANA time zone of `cron`. The default is UTC. */
  timeZone?: string;
  /** A whole number of seconds, in milliseconds. Ticks fall on its multiples since the epoch. */
  everyMs?: number;
}

export interface ScheduleOptions extends ScheduleTiming {
  /** Defaults to the codec's media type. */
  contentType?: string;
  /** The attributes of each message. The server adds `schedule` and `scheduled-time`. */
  attributes?: Record<string, string>;
  /** The group of each message. */
  groupKey?: string;
  /** How late a tick can be enqueued, from 1 minute to 366 days. The default is 10 minutes. */
  catchUpMs?: number;
  /** Which of several late ticks are enqueued. The default is `LATEST`. */
  missed?: "LATEST" | "ALL";
  /** What a tick does while an earlier message is unfinished. The default is `ALLOW`. */
  overlap?: "ALLOW" | "WAIT" | "SKIP";
}

/** A schedule without its payload. An option that was not set is empty, 0 or its default. */
export interface Schedule extends Required<ScheduleOptions> {
  name: string;
  queue: string;
  /** Undefined while the schedule is paused or suspended. */
  nextRunTime: Date | undefined;
  paused: boolean;
  /** True if the server's configuration file defines the schedule. */
  readOnly: boolean;
  /** Why the schedule is suspended or its latest tick could not be enqueued, or an empty string. */
  lastError: string;
  /** The principal that last stored the schedule, or an empty string. */
  owner: string;
  /** True if the schedule does not run because its owner has lost the producer role. */
  suspended: boolean;
}

const oneOf = (...names: string[]) =>
  v.rule(`one of ${names.join(", ")}`, (value) => names.includes(value as string));

const timingRules = { cron: v.text, timeZone: v.text, everyMs: v.milliseconds(0) };

/** @internal */
export const scheduleRules: Record<keyof ScheduleOptions, v.Rule> = {
  ...timingRules,
  contentType: v.text,
  attributes: v.textMap,
  groupKey: v.text,
  catchUpMs: v.milliseconds(0),
  missed: oneOf("LATEST", "ALL"),
  overlap: oneOf("ALLOW", "WAIT", "SKIP"),
};

const { method } = pb.AdminService;

/** @internal The schedule requests of one queue. */
export class Schedules {
  constructor(
    readonly connection: Connection,
    readonly queue: string,
    readonly signal: AbortSignal | undefined,
    /** True in a test without a server, where `put` and `delete` send nothing. */
    readonly recording: boolean,
  ) {}

  async put(name: string, message: Outgoing, options: ScheduleOptions): Promise<Schedule> {
    await message.validate();
    const { cron, timeZone, everyMs, groupKey, catchUpMs, missed, overlap } = options;
    const schedule = {
      ...this.#target(name),
      cron,
      timeZone,
      everyMs: toInt64(everyMs),
      payload: message.payload,
      contentType: message.contentType,
      attributes: message.options.attributes,
      groupKey,
      catchUpMs: toInt64(catchUpMs),
      missed: missed && pb.ScheduleMissed[missed],
      overlap: overlap && pb.ScheduleOverlap[overlap],
    };
    if (this.recording) return toSchedule(create(pb.ScheduleSchema, schedule));

    const { signal } = this;
    const response = await this.connection.call(method.putSchedule, () => ({ schedule }), {
      signal,
    });
    return toSchedule(response.schedule);
  }

  async call(verb: "get" | "pause" | "resume", name: string): Promise<Schedule> {
    const request = this.#target(name);
    // These RPCs have the same fields.
    const rpc = method[`${verb}Schedule`] as typeof method.getSchedule;
    const { signal } = this;
    return toSchedule((await this.connection.call(rpc, () => request, { signal })).schedule);
  }

  async delete(name: string): Promise<void> {
    const request = this.#target(name);
    if (this.recording) return;

    try {
      await this.connection.call(method.deleteSchedule, () => request, { signal: this.signal });
    } catch (error) {
      if (statusOf(error).reason !== "SCHEDULE_NOT_FOUND") throw error;
    }
  }

  async list(): Promise<Schedule[]> {
    const { queue, signal } = this;
    const schedules: Schedule[] = [];
    const request = { queue, pageToken: "" };
    do {
      const page = await this.connection.call(method.listSchedules, () => request, { signal });
      schedules.push(...page.schedules.map(toSchedule));
      request.pageToken = page.nextPageToken;
    } while (request.pageToken);
    return schedules;
  }

  async run(name: string, key: string | undefined): Promise<string> {
    const { signal } = this;
    const request = { ...this.#target(name), idempotencyKey: key || generateKey("auto") };
    return (await this.connection.call(method.runSchedule, () => request, { signal })).messageId;
  }

  async preview(target: string | ScheduleTiming, count: number | undefined): Promise<Date[]> {
    const { queue, signal } = this;
    let schedule: MessageInitShape<typeof pb.ScheduleSchema>;
    if (typeof target === "string") {
      schedule = this.#target(target);
    } else {
      v.checkOptions(target, timingRules);
      schedule = { ...target, queue, everyMs: toInt64(target.everyMs) };
    }
    const request = { schedule, count };
    const response = await this.connection.call(method.previewSchedule, () => request, { signal });
    return response.runTimes.map((time) => timestampDate(time));
  }

  #target(name: string) {
    v.check("name", name, v.name);
    return { queue: this.queue, name };
  }
}

function toSchedule(schedule: pb.Schedule | undefined): Schedule {
  if (!schedule) {
    throw new QueueBoxError({ code: "INTERNAL", message: "the response has no schedule" });
  }

  const { missed, overlap } = schedule;
  return {
    name: schedule.name,
    queue: schedule.queue,
    cron: schedule.cron,
    timeZone: schedule.timeZone,
    everyMs: Number(schedule.everyMs),
    contentType: schedule.contentType,
    attributes: schedule.attributes,
    groupKey: schedule.groupKey,
    catchUpMs: Number(schedule.catchUpMs),
    missed: missed ? (pb.ScheduleMissed[missed] as Schedule["missed"]) : "LATEST",
    overlap: overlap ? (pb.ScheduleOverlap[overlap] as Schedule["overlap"]) : "ALLOW",
    nextRunTime: schedule.nextRunTime && timestampDate(schedule.nextRunTime),
    paused: schedule.paused,
    readOnly: schedule.readOnly,
    lastError: schedule.lastError,
    owner: schedule.owner,
    suspended: schedule.suspended,
  };
}
