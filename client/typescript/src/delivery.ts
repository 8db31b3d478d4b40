// Passes claimed messages between threads. One JSON string and one buffer per batch cost much less
// than a structured clone of each message.

import { timestampMs } from "@bufbuild/protobuf/wkt";
import type { ClaimedMessage } from "./gen/queuebox/v1/worker_service_pb.js";
import type { MessageInfo } from "./message.js";

export interface Delivery {
  /** Identifies the claim in later commands and events. */
  key: number;
  token: string;
  info: MessageInfo;
  payload: Uint8Array;
}

export interface PackedDeliveries {
  json: string;
  payloads: Uint8Array;
}

type Row = [key: number, token: string, size: number, info: MessageInfo];

export function pack(messages: ClaimedMessage[], keys: number[]): PackedDeliveries {
  const rows = messages.map(({ message, claimToken }, i) => {
    const m = message!;
    const info: Record<keyof MessageInfo, unknown> = {
      id: m.messageId,
      queue: m.queue,
      attempt: m.attempt,
      maxAttempts: m.maxAttempts,
      idempotencyKey: m.idempotencyKey,
      orderingKey: m.orderingKey,
      priority: m.priority,
      contentType: m.contentType,
      attributes: m.attributes,
      metadata: m.metadata,
      createTime: timestampMs(m.createTime!),
      lastError: m.lastError,
    };
    return [keys[i], claimToken, m.payload.length, info];
  });
  const payloads = Buffer.concat(messages.map(({ message }) => message!.payload));
  return { json: JSON.stringify(rows), payloads };
}

export function unpack({ json, payloads }: PackedDeliveries): Delivery[] {
  let offset = 0;
  return (JSON.parse(json) as Row[]).map(([key, token, size, info]) => ({
    key,
    token,
    info: { ...info, createTime: new Date(info.createTime) },
    payload: payloads.subarray(offset, (offset += size)),
  }));
}
