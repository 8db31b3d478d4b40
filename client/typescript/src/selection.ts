// Validates the conditions of a listing, a redrive or a purge (K22).

import * as pb from "./gen/queuebox/v1/message_pb.js";
import { anyTask } from "./message.js";
import * as v from "./validate.js";

/** What a message is doing, in more detail than its state. QueueStats describes each status. */
export type MessageStatus =
  | "READY"
  | "SCHEDULED"
  | "RETRYING"
  | "BLOCKED"
  | "RUNNING"
  | "LEASE_EXPIRED"
  | "COMPLETED"
  | "DEAD"
  | "CANCELLED";

/**
 * Selects the messages that meet all of the conditions. An empty or forgotten value never widens a
 * selection: an empty list of ids matches nothing, and any other empty list, object or key is an
 * error. So is a property whose value is undefined or null.
 */
export interface Selection {
  /** Up to 1,000 message ids. */
  ids?: readonly string[];
  /** A message must have one of these statuses. */
  statuses?: readonly MessageStatus[];
  orderingKey?: string;
  groupKey?: string;
  /** A message must have all of these attributes, with exactly these values. */
  attributes?: Readonly<Record<string, string>>;
  /** Confirms a redrive or a purge that has no condition but `statuses`, and excludes all others. */
  all?: boolean;
}

// Unlike `every`, `Array.from` visits the holes of a sparse array.
const isListOf = (value: unknown, test: (item: unknown) => boolean): value is unknown[] =>
  Array.isArray(value) && Array.from(value).every(test);
const isStatus = (name: unknown) =>
  typeof name === "string" && Number(pb.MessageStatus[name as MessageStatus]) > 0;

const conditionRules: Record<Exclude<keyof Selection, "all">, v.Rule> = {
  ids: v.rule("an array of message ids", (ids) => isListOf(ids, (id) => !v.name(id))),
  statuses: v.rule(
    'a non-empty array of statuses, such as ["DEAD"]',
    (statuses) => isListOf(statuses, isStatus) && statuses.length > 0,
  ),
  orderingKey: v.name,
  groupKey: v.name,
  attributes: (value) =>
    v.textMap(value) ?? (Object.keys(value as object).length > 0 ? undefined : "must not be empty"),
};

/**
 * @internal Returns a filter that is confined to the task, if there is one. It returns undefined for
 * an empty list of ids, which a request could not tell from an absent one.
 */
export function toFilter(
  task: string | undefined,
  selection: Selection,
  otherRules: Record<string, v.Rule>,
) {
  if (task === anyTask) {
    throw v.invalid("task", `cannot be "${anyTask}"; use the queue to cover all tasks`);
  }

  v.checkOptions<object>(selection, { ...conditionRules, ...otherRules });
  // Elsewhere, an undefined value selects the default. Here it would drop a condition.
  for (const [name, rule] of Object.entries({ ...conditionRules, all: v.boolean })) {
    if (name in selection) v.check(name, selection[name as keyof Selection], rule);
  }

  const { ids, statuses, orderingKey, groupKey, attributes } = selection;
  if (ids?.length === 0) return undefined;
  return {
    task,
    messageIds: ids && [...ids],
    statuses: statuses?.map((name) => pb.MessageStatus[name]),
    orderingKey,
    groupKey,
    attributes: { ...attributes },
  };
}

/** @internal The server's check would take a task for a condition, and never see empty ids. */
export function checkAll({ ids, orderingKey, groupKey, attributes, all }: Selection): void {
  const narrow = ids ?? orderingKey ?? groupKey ?? attributes;
  if (!narrow && !all) throw v.invalid("all", "is required if there is no condition but statuses");
  if (narrow && all) throw v.invalid("all", "cannot be combined with any condition but statuses");
}
