import { isKind } from "./validate.js";

/** Converts payloads or results to and from bytes. Both methods throw on invalid input. */
export interface Codec<T> {
  /** The default media type of enqueued messages. */
  readonly contentType: string;
  encode(value: T): Uint8Array;
  decode(data: Uint8Array): T;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true });

/**
 * The default codec. A Date becomes an RFC 3339 string and a Uint8Array a base64 string, and both
 * are decoded as strings. Encoding fails if JSON would lose a value, such as NaN or a Map. Decoding
 * rounds integers beyond 2^53, so send them as strings.
 */
export const json: Codec<unknown> = {
  contentType: "application/json",
  encode(root) {
    const paths = new Map<unknown, string>();
    function replace(this: Record<string, unknown>, key: string, value: unknown): unknown {
      const original = this[key]; // `value` is the result of toJSON.
      if (isKind(original, "Uint8Array"))
        return Buffer.from(original as Uint8Array).toString("base64");
      const parent = paths.get(this);
      const path = !parent ? "$" : Array.isArray(this) ? `${parent}[${key}]` : `${parent}.${key}`;
      if (Array.isArray(value) || isKind(value, "Object")) paths.set(value, path);
      else if (value === undefined ? !parent || Array.isArray(this) : !isScalar(value, original)) {
        const kind = Object.prototype.toString.call(original).slice(8, -1);
        throw new TypeError(
          `JSON cannot represent the ${typeof value === "number" ? value : kind} at ${path}`,
        );
      }
      return value;
    }
    return encoder.encode(JSON.stringify(root, replace));
  },
  decode: (data) => JSON.parse(decoder.decode(data)) as unknown,
};

function isScalar(value: unknown, original: unknown): boolean {
  if (value === null) return !isKind(original, "Date"); // An invalid Date becomes null.
  return typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
}

/** A codec for raw bytes. It accepts a Uint8Array or a Buffer, and copies it. */
export const bytes: Codec<Uint8Array> = {
  contentType: "application/octet-stream",
  encode(value) {
    if (!isKind(value, "Uint8Array"))
      throw new TypeError(`expected a Uint8Array, got ${typeof value}`);
    return new Uint8Array(value);
  },
  decode: (data) => new Uint8Array(data),
};
