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
 * are decoded as strings. Encoding fails if JSON would lose a value, such as NaN or a Map. An
 * integer beyond 2^53 must be sent as a string, and is always decoded as one.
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
      else if (value === undefined ? !parent : !isScalar(value, original)) {
        const kind = Object.prototype.toString.call(original).slice(8, -1);
        const what =
          typeof value !== "number" ? kind : isFinite(value) ? "integer beyond 2^53" : value;
        throw new TypeError(`JSON cannot represent the ${what} at ${path}`);
      }
      return value;
    }

    return encoder.encode(JSON.stringify(root, replace));
  },
  decode(data) {
    const text = decoder.decode(data);
    const value = JSON.parse(text) as unknown;
    return /(?<![\d."])\d{16}/.test(text) ? (JSON.parse(quoteLarge(text)) as unknown) : value;
  },
};

/** Quotes the integers that JSON.parse could round. The text must be valid JSON. */
function quoteLarge(text: string): string {
  let inString = false;
  return text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') inString = !inString;
    return !inString && isLargeInteger(token) ? `"${token}"` : token;
  });
}

function isLargeInteger(text: string): boolean {
  const digits = /^-?(\d{16,})$/.exec(text)?.[1];
  return digits !== undefined && (digits.length > 16 || digits > String(2 ** 53));
}

function isScalar(value: unknown, original: unknown): boolean {
  // An invalid Date becomes null, and RFC 3339 has only years of four digits.
  if (isKind(original, "Date")) return value !== null && !/^[+-]\d{6}-/.test(value as string);
  if (typeof value === "number")
    return Math.abs(value) <= 2 ** 53 || (Number.isFinite(value) && !isLargeInteger(String(value)));
  return value === null || typeof value === "string" || typeof value === "boolean";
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
