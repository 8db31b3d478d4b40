// Decodes and classifies gRPC errors. See docs/reference/errors.md.

import { fromBinary } from "@bufbuild/protobuf";
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { DurationSchema } from "@bufbuild/protobuf/wkt";
import { ConnectError } from "@connectrpc/connect";
import { codes, QueueBoxError, statusOf, tooLarge, type ErrorCode, type Status } from "./errors.js";
import { ErrorReason, type ItemError } from "./gen/queuebox/v1/message_pb.js";

/** Converts the error of an RPC. `sent` is false if the request never left this process. */
export function fromRpc(thrown: unknown, sent: boolean): Status {
  if (thrown instanceof QueueBoxError) return statusOf(thrown);

  const error = ConnectError.from(thrown);
  const code = codes[error.code] ?? "UNKNOWN";
  const message = error.rawMessage || "connection failed";
  // connect-node reports a broken connection with various codes, including Canceled and Internal.
  if (!error.metadata.has("grpc-status") || code === "CANCELLED" || code === "DEADLINE_EXCEEDED") {
    return { code: "UNAVAILABLE", message, outcomeUnknown: sent };
  }

  let details: Partial<Status> = {};
  try {
    details = detailsOf(error);
  } catch {
    // The code and message are valid even if the details are malformed.
  }

  if (code === "RESOURCE_EXHAUSTED" && !details.reason && !details.retryDelayMs) {
    // gRPC rejects a very large request before the server can validate it.
    return tooLarge("payload", message);
  }
  return withOutcome({ code, message, ...details });
}

export function fromItem({ code, reason, message, metadata }: ItemError): Status {
  return withOutcome({
    code: codes[code] ?? "UNKNOWN",
    reason: reason ? ErrorReason[reason] : undefined,
    message,
    metadata,
  });
}

const serverFaults: ErrorCode[] = ["INTERNAL", "UNKNOWN", "DATA_LOSS"];

function withOutcome(status: Status): Status {
  const outcomeUnknown =
    status.code === "UNAVAILABLE"
      ? !status.reason || status.metadata?.outcome === "unknown"
      : serverFaults.includes(status.code);
  return { ...status, outcomeUnknown };
}

/** Reports whether the server is unreachable or overloaded. */
export function isTemporary({ code, reason }: Status): boolean {
  return code === "UNAVAILABLE" || reason === "OVERLOADED" || reason === "PRINCIPAL_LIMIT";
}

/** Reports whether the claim no longer exists. */
export function endsClaim({ reason }: Status): boolean {
  return reason === "CLAIM_LOST" || reason === "CLAIM_SETTLED" || reason === "MESSAGE_NOT_FOUND";
}

/** Reads ErrorInfo and RetryInfo. The field numbers are from google/rpc/error_details.proto. */
function detailsOf(error: ConnectError): Partial<Status> {
  const details: Partial<Status> = {};
  for (const detail of error.details) {
    if (!("type" in detail)) continue;
    const [first] = readField(detail.value, 1);
    if (detail.type === "google.rpc.RetryInfo" && first) {
      const { seconds, nanos } = fromBinary(DurationSchema, first);
      details.retryDelayMs = Number(seconds) * 1000 + Math.round(nanos / 1e6);
    } else if (detail.type === "google.rpc.ErrorInfo") {
      details.reason = readString(detail.value, 1);
      details.metadata = Object.fromEntries(
        readField(detail.value, 3).map((entry) => [readString(entry, 1), readString(entry, 2)]),
      );
    }
  }
  return details;
}

function readString(message: Uint8Array, field: number): string {
  return new TextDecoder().decode(readField(message, field)[0]);
}

function readField(message: Uint8Array, field: number): Uint8Array[] {
  const values = [];
  for (const reader = new BinaryReader(message); reader.pos < reader.len;) {
    const [number, type] = reader.tag();
    if (number === field && type === WireType.LengthDelimited) values.push(reader.bytes());
    else reader.skip(type, number);
  }
  return values;
}
