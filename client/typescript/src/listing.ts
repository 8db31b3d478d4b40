// Lists, redrives and purges messages (K22).

import { timestampDate } from "@bufbuild/protobuf/wkt";
import type { Connection } from "./connection.js";
import type { Encoding } from "./encoding.js";
import { AdminService } from "./gen/queuebox/v1/admin_service_pb.js";
import * as pb from "./gen/queuebox/v1/message_pb.js";
import { checkAll, toFilter, type MessageStatus, type Selection } from "./selection.js";
import * as v from "./validate.js";

/** The conditions of a listing, which follow the rules of a Selection, and its page. */
export interface ListOptions extends Omit<Selection, "all"> {
  /** The number of messages in a page, at least 1. The default is 100. */
  limit?: number;
  /** The `nextPageToken` of the previous page. Without one, the listing starts at the newest. */
  pageToken?: string | null | undefined;
  /** Fetches the payloads, for `ListedMessage.data`. It needs the admin role. */
  includeData?: boolean;
}

export interface MessagePage<Data = unknown> {
  /** Newest first. Only the last page can have fewer than `limit` messages, or none. */
  messages: ListedMessage<Data>[];
  /** Empty on the last page. */
  nextPageToken: string;
}

/** A message as it was when it was listed. A string that does not apply is empty. */
export interface ListedMessage<Data = unknown> {
  id: string;
  task: string;
  /** A status that only a newer server knows is given as its number, in a string. */
  status: MessageStatus;
  /** The number of attempts so far, including one that is running. */
  attempt: number;
  /** Why the message is dead, such as `REJECTED`. */
  deadReason: string;
  /** The code of a dead letter, such as `attempts_exhausted`. */
  reasonCode: string;
  lastError: string;
  /** The latest text that a worker reported. */
  progress: string;
  idempotencyKey: string;
  orderingKey: string;
  groupKey: string;
  attributes: Record<string, string>;
  createTime: Date | undefined;
  /** When the message became or becomes claimable. */
  availableTime: Date | undefined;
  /** When the latest attempt began. */
  claimTime: Date | undefined;
  finishTime: Date | undefined;
  /**
   * The decoded payload. Without `includeData`, or if the codec or the schema refuses the payload,
   * reading it throws a QueueBoxError with the code `INVALID_ARGUMENT`. Logging, spreading and
   * JSON.stringify then omit it.
   */
  readonly data: Data;
}

/** The part of a queue or a task that these calls use. */
interface Scope<Data> {
  client: { connection: Connection };
  queueName: string;
  taskName: string | undefined;
  payloads: Encoding<Data>;
}

const defaultLimit = 100;
const maxPageSize = 1000;

/** @internal */
export async function listMessages<Data>(
  { client, queueName: queue, taskName, payloads }: Scope<Data>,
  options: ListOptions & { signal?: AbortSignal },
): Promise<MessagePage<Data>> {
  const filter = toFilter(taskName, options, {
    limit: v.integer(1),
    pageToken: (token) => v.text(token ?? ""),
    includeData: v.boolean,
    signal: v.signal,
  });
  if (!filter) return { messages: [], nextPageToken: "" };

  const { limit = defaultLimit, includeData, signal } = options;
  const method = AdminService.method.listMessages;
  const messages: ListedMessage<Data>[] = [];
  let pageToken = options.pageToken ?? "";

  // The server's pages can be short or empty before the last.
  do {
    const pageSize = Math.min(limit - messages.length, maxPageSize);
    const request = { queue, filter, includePayload: includeData, pageSize, pageToken };
    const page = await client.connection.call(method, () => request, { signal });

    for (const message of page.messages) {
      messages.push(await toListed(message, includeData ? payloads : undefined));
    }
    pageToken = page.nextPageToken;
  } while (pageToken && messages.length < limit);

  return { messages, nextPageToken: pageToken };
}

async function toListed<Data>(
  message: pb.Message,
  payloads: Encoding<Data> | undefined,
): Promise<ListedMessage<Data>> {
  const { status, deadReason, createTime, availableTime, claimTime, finishTime } = message;
  const dead = status === pb.MessageStatus.DEAD;
  const fields = {
    id: message.messageId,
    task: message.task,
    status: (pb.MessageStatus[status] ?? String(status)) as MessageStatus,
    attempt: message.attempt,
    deadReason: dead ? (pb.DeadReason[deadReason] ?? String(deadReason)) : "",
    reasonCode: message.reasonCode,
    lastError: message.lastError,
    progress: message.progress,
    idempotencyKey: message.idempotencyKey,
    orderingKey: message.orderingKey,
    groupKey: message.groupKey,
    attributes: message.attributes,
    createTime: createTime && timestampDate(createTime),
    availableTime: availableTime && timestampDate(availableTime),
    claimTime: claimTime && timestampDate(claimTime),
    finishTime: finishTime && timestampDate(finishTime),
  };

  // A getter could not await an asynchronous schema, so only the error waits for the access.
  let failure: unknown;
  try {
    if (payloads) return { ...fields, data: await payloads.decode("payload", message.payload) };
  } catch (error) {
    failure = error;
  }

  const get = () => {
    throw payloads ? failure : v.invalid("includeData", "is required to read a message's data");
  };
  return Object.defineProperty(fields, "data", { get, enumerable: false }) as ListedMessage<Data>;
}

/** @internal Sends requests until the run has ended, and returns the number of changed messages. */
export async function repair(
  { client, queueName: queue, taskName }: Scope<unknown>,
  verb: "redrive" | "purge",
  selection: Selection & { signal?: AbortSignal },
): Promise<number> {
  const filter = toFilter(taskName, selection, { all: v.boolean, signal: v.signal });
  if (verb === "purge" && !selection.ids && !selection.statuses) {
    throw v.invalid("statuses", "or ids must be set, or the purge would delete waiting messages");
  }
  checkAll(selection);
  if (!filter) return 0;

  // Both RPCs have the fields that are used here.
  const method = AdminService.method[`${verb}Messages`] as typeof AdminService.method.purgeMessages;
  const request = { queue, filter, all: selection.all && taskName === undefined, resumeToken: "" };
  const { signal } = selection;

  for (let count = 0; ;) {
    // Repeating the first request would start a second run, and lose the count of the first.
    const idempotent = request.resumeToken !== "";
    const response = await client.connection.call(method, () => request, { idempotent, signal });

    count += Number(response.messageCount);
    if (!response.more) return count;
    request.resumeToken = response.resumeToken;
  }
}
