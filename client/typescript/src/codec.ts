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
 * The default codec. It follows the rules of JSON.stringify and JSON.parse: a Date becomes a string,
 * NaN becomes null, and integers beyond 2^53 are rounded. Send such integers as strings.
 */
export const json: Codec<unknown> = {
  contentType: "application/json",
  encode(value) {
    const text = JSON.stringify(value) as string | undefined;
    if (text === undefined) throw new TypeError(`JSON cannot represent ${typeof value}`);
    return encoder.encode(text);
  },
  decode: (data) => JSON.parse(decoder.decode(data)) as unknown,
};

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
