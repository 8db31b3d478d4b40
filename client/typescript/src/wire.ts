// Decodes the two responses that grow with throughput. The generated decoder is several times slower,
// because it builds every field through reflection. Field numbers are from proto/queuebox/v1, and
// test/wire.test.ts checks them against the generated code.

import { fromBinary, type DescMessage, type DescMethodUnary } from "@bufbuild/protobuf";
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { EmptySchema, type Empty } from "@bufbuild/protobuf/wkt";
import { ItemErrorSchema } from "./gen/queuebox/v1/message_pb.js";
import type { EmptyReason, SettleResult } from "./gen/queuebox/v1/worker_service_pb.js";
import type { MessageInfo } from "./message.js";

/** A decoded ClaimedMessage. */
export interface Delivery {
  token: string;
  leaseRemainingMs: number;
  info: { -readonly [K in keyof MessageInfo]: MessageInfo[K] };
  payload: Uint8Array;
}

export type SettleReply = Pick<SettleResult, "outcome" | "error">;

/** Changes a method's response type to Empty, which keeps all fields encoded as unknown fields. */
export function undecoded<I extends DescMessage>(
  method: DescMethodUnary<I>,
): DescMethodUnary<I, typeof EmptySchema> {
  return { ...method, output: EmptySchema };
}

/** Leaves the messages encoded, because threads exchange bytes much faster than objects. */
export function splitClaimResponse(response: Empty): {
  messages: Uint8Array;
  emptyReason: EmptyReason;
} {
  const reason = fieldBytes(response, 2);
  return {
    messages: fieldBytes(response, 1),
    emptyReason: reason.length > 0 ? new Reader(reason).int32() : 0,
  };
}

/** Decodes the messages from splitClaimResponse. The payloads are views of `messages`. */
export function decodeDeliveries(messages: Uint8Array): Delivery[] {
  return new Reader(messages).list(readClaimedMessage);
}

export function decodeSettleResults(response: Empty): SettleReply[] {
  return new Reader(fieldBytes(response, 1)).list(readSettleResult);
}

/** Concatenates the values of a field. Each embedded message keeps its length prefix. */
function fieldBytes({ $unknown = [] }: Empty, field: number): Uint8Array {
  return Buffer.concat($unknown.filter(({ no }) => no === field).map(({ data }) => data));
}

function readClaimedMessage(r: Reader): Delivery {
  const delivery = emptyDelivery();
  for (const end = r.enter(); r.next(end);) {
    if (r.field === 1) readMessage(r, delivery);
    else if (r.field === 2) delivery.token = r.string();
    else if (r.field === 4) delivery.leaseRemainingMs = Number(r.int64());
    else r.discard();
  }
  return delivery;
}

function readMessage(r: Reader, delivery: Delivery): void {
  const { info } = delivery;
  for (const end = r.enter(); r.next(end);) {
    if (r.field === 1) info.id = r.string();
    else if (r.field === 2) info.queue = r.string();
    else if (r.field === 3) info.idempotencyKey = r.string();
    else if (r.field === 4) delivery.payload = r.bytes();
    else if (r.field === 5) info.contentType = r.string();
    else if (r.field === 6) readMapEntry(r, info.attributes);
    else if (r.field === 7) info.orderingKey = r.string();
    else if (r.field === 8) info.priority = r.int32();
    else if (r.field === 10) info.attempt = r.int32();
    else if (r.field === 11) info.maxAttempts = r.int32();
    else if (r.field === 12) info.createTime.setTime(readTimestampMs(r));
    else if (r.field === 15) info.lastError = r.string();
    else if (r.field === 27) readMapEntry(r, info.metadata);
    else r.discard();
  }
}

function readMapEntry(r: Reader, map: object): void {
  let key = "";
  let value = "";
  for (const end = r.enter(); r.next(end);) {
    if (r.field === 1) key = r.string();
    else if (r.field === 2) value = r.string();
    else r.discard();
  }
  // An assignment would lose the key "__proto__".
  Object.defineProperty(map, key, { value, enumerable: true, writable: true, configurable: true });
}

function readTimestampMs(r: Reader): number {
  let ms = 0;
  for (const end = r.enter(); r.next(end);) {
    if (r.field === 1) ms += Number(r.int64()) * 1000;
    else if (r.field === 2) ms += Math.round(r.int32() / 1e6);
    else r.discard();
  }
  return ms;
}

function readSettleResult(r: Reader): SettleReply {
  const result: SettleReply = { outcome: 0, error: undefined };
  for (const end = r.enter(); r.next(end);) {
    if (r.field === 3) result.outcome = r.int32();
    else if (r.field === 5) result.error = fromBinary(ItemErrorSchema, r.bytes());
    else r.discard();
  }
  return result;
}

const noBytes = new Uint8Array();

function emptyDelivery(): Delivery {
  const info = {
    id: "",
    queue: "",
    attempt: 0,
    maxAttempts: 0,
    idempotencyKey: "",
    orderingKey: "",
    priority: 0,
    contentType: "",
    attributes: {},
    metadata: {},
    createTime: new Date(0),
    lastError: "",
  };
  return { token: "", leaseRemainingMs: 0, info, payload: noBytes };
}

/** Iterates over the fields of embedded messages without allocating. */
class Reader extends BinaryReader {
  /** The number of the current field. */
  field = 0;
  #type = WireType.Varint;
  readonly #buffer: Buffer;

  constructor(data: Uint8Array) {
    super(data);
    this.#buffer = Buffer.from(data.buffer, data.byteOffset, data.length);
  }

  list<T>(read: (reader: Reader) => T): T[] {
    const items = [];
    while (this.pos < this.len) items.push(read(this));
    return items;
  }

  /** Reads a length prefix and returns the position at which the value ends. */
  enter(): number {
    const length = this.uint32();
    return this.pos + length;
  }

  /** Moves to the next field. It returns false at the end of the message. */
  next(end: number): boolean {
    if (this.pos > end) throw new RangeError("the server's response has a truncated field");
    if (this.pos === end) return false;
    const tag = this.uint32();
    this.field = tag >>> 3;
    this.#type = tag & 7;
    return true;
  }

  discard(): void {
    if (this.#type === WireType.LengthDelimited) this.pos = this.enter();
    else if (this.#type === WireType.Varint) this.bool();
    else this.skip(this.#type, this.field);
  }

  override string(): string {
    const end = this.enter();
    const text = this.#buffer.toString("utf8", this.pos, end);
    this.pos = end;
    return text;
  }
}
