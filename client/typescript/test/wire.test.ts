import assert from "node:assert/strict";
import { test } from "node:test";
import {
  create,
  fromBinary,
  toBinary,
  type DescMessage,
  type MessageInitShape,
} from "@bufbuild/protobuf";
import { WireType } from "@bufbuild/protobuf/wire";
import { EmptySchema, timestampFromDate } from "@bufbuild/protobuf/wkt";
import { ItemErrorSchema, MessageSchema } from "../src/gen/queuebox/v1/message_pb.js";
import * as pb from "../src/gen/queuebox/v1/worker_service_pb.js";
import type { MessageInfo } from "../src/message.js";
import { decodeDeliveries, decodeSettleResults, splitClaimResponse } from "../src/wire.js";

/** Encodes a response with the generated code, and returns it as an undecoded method does. */
function receive<T extends DescMessage>(schema: T, response: MessageInitShape<T>) {
  return fromBinary(EmptySchema, toBinary(schema, create(schema, response)));
}

test("claimed messages keep every field and skip unknown fields", () => {
  const info: MessageInfo = {
    id: "id",
    queue: "queue",
    attempt: 3,
    maxAttempts: 300,
    idempotencyKey: "\ufeffkey",
    orderingKey: "é😀",
    priority: -5,
    contentType: "text/plain",
    attributes: { a: "1", empty: "", ["__proto__"]: "2" },
    metadata: { b: "3" },
    createTime: new Date("2200-01-02T03:04:05.678Z"),
    lastError: "x".repeat(20_000),
  };
  const payload = Buffer.from([0, 255]);
  const createTime = timestampFromDate(info.createTime);
  const message = create(MessageSchema, {
    ...info,
    messageId: info.id,
    createTime,
    payload,
    claimTime: createTime,
    payloadBytes: 2n ** 60n,
  });
  message.$unknown = [
    { no: 1000, wireType: WireType.Bit32, data: new Uint8Array(4).fill(255) },
    { no: 1001, wireType: WireType.Bit64, data: new Uint8Array(8).fill(255) },
  ];
  const response = receive(pb.ClaimResponseSchema, {
    messages: [{ message, claimToken: "token", leaseRemainingMs: 2n ** 33n }, { message: {} }],
    serverTime: createTime,
  });

  const [full, empty, ...rest] = decodeDeliveries(splitClaimResponse(response).messages);
  assert.deepEqual(full, { token: "token", leaseRemainingMs: 2 ** 33, info, payload });
  assert.deepEqual([empty?.payload.length, empty?.info.attributes, rest], [0, {}, []]);
});

test("an empty claim response keeps its reason", () => {
  const emptyReason = pb.EmptyReason.DRAINING;
  const response = receive(pb.ClaimResponseSchema, { emptyReason });
  assert.deepEqual(splitClaimResponse(response), { messages: Buffer.of(), emptyReason });
});

test("a field that exceeds its message is an error", () => {
  // The message has 3 bytes, but its claim token declares 5.
  assert.throws(() => decodeDeliveries(Uint8Array.of(3, 0x12, 5, 0x61)), /truncated field/);
});

test("settle results keep their outcomes and errors", () => {
  const error = create(ItemErrorSchema, { code: 9, message: "lost", metadata: { a: "1" } });
  const expected = [
    { outcome: pb.SettleOutcome.COMPLETED, error: undefined },
    { outcome: pb.SettleOutcome.UNSPECIFIED, error },
  ];
  const results = expected.map((result) => ({ ...result, messageId: "id", alreadySettled: true }));
  const response = receive(pb.BatchSettleResponseSchema, { results, serverTime: {} });
  assert.deepEqual(decodeSettleResults(response), expected);
});
