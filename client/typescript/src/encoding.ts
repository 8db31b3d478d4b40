import { isDeepStrictEqual } from "node:util";
import type { StandardSchemaV1 } from "@standard-schema/spec";
import type { Codec } from "./codec.js";
import { errorText } from "./errors.js";
import { invalid, isKind } from "./validate.js";

/** Combines the codec and the optional schema of a queue's payloads or results. */
export class Encoding<T> {
  constructor(
    readonly codec: Codec<unknown>,
    readonly schema?: StandardSchemaV1<unknown, T>,
  ) {}

  encode(field: string, value: unknown): Uint8Array {
    try {
      const data = this.codec.encode(value);
      if (!isKind(data, "Uint8Array")) throw new TypeError("the codec must return a Uint8Array");
      return data;
    } catch (error) {
      throw invalid(field, `cannot be encoded: ${errorText(error)}`);
    }
  }

  async decode(field: string, data: Uint8Array): Promise<T> {
    let result: StandardSchemaV1.Result<T>;
    try {
      const value = this.codec.decode(data);
      if (!this.schema) return value as T;
      result = await this.schema["~standard"].validate(value);
      if (result.issues || !isDeepStrictEqual(result.value, value))
        await checkSpelling(this.schema, value);
    } catch (error) {
      throw invalid(field, `cannot be decoded: ${errorText(error)}`);
    }
    if (!result.issues) return result.value;
    throw invalid(field, `does not match the schema: ${result.issues.map(describe).join("; ")}`);
  }

  /** Validates encoded data, because the receiver sees a value only after a round trip. */
  async validate(field: string, data: Uint8Array): Promise<void> {
    if (this.schema) await this.decode(field, data);
  }
}

function describe({ path, message }: StandardSchemaV1.Issue): string {
  const keys = path?.map((segment) => String(typeof segment === "object" ? segment.key : segment));
  return keys?.length ? `${keys.join(".")}: ${message}` : message;
}

/**
 * Throws if the schema ignores a key that is another spelling of an absent field. A Standard Schema
 * does not list its fields, so this function validates again and observes which keys it reads.
 */
async function checkSpelling(schema: StandardSchemaV1, root: unknown): Promise<void> {
  const reads = new Map<object, Set<string>>();
  const observe = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(observe);
    if (!value || Object.getPrototypeOf(value) !== Object.prototype) return value;
    const read = new Set<string>();
    reads.set(value, read);
    const copy = Object.fromEntries(Object.entries(value).map(([k, item]) => [k, observe(item)]));
    return new Proxy(copy, {
      has: (_, key) => read.add(String(key)) && key in copy,
      get: (_, key) => read.add(String(key)) && copy[key as string],
    });
  };
  await schema["~standard"].validate(observe(root));
  const fold = (key: string) => key.replace(/[_-]/g, "").toLowerCase();
  for (const [object, read] of reads) {
    const absent = new Map(
      [...read].filter((key) => !(key in object)).map((key) => [fold(key), key]),
    );
    const key = Object.keys(object).find((key) => !read.has(key) && absent.has(fold(key)));
    if (key) throw new Error(`the key "${key}" must be spelled "${absent.get(fold(key))}"`);
  }
}
