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
      result = await this.#parse(data);
    } catch (error) {
      throw undecodable(field, error);
    }
    return valueOf(field, result);
  }

  /** Validates encoded data, because the receiver sees a value only after a round trip. */
  async validate(field: string, data: Uint8Array): Promise<void> {
    if (this.schema) await this.decode(field, data);
  }

  /**
   * Validates without waiting, because a transaction could end in the meantime. If the schema is
   * asynchronous, it returns the verdict as a promise, which the caller can await later.
   */
  validateNow(field: string, data: Uint8Array): Promise<unknown> | undefined {
    if (!this.schema) return;

    let result;
    try {
      result = this.#parse(data);
    } catch (error) {
      throw undecodable(field, error);
    }
    if (!("then" in result)) return void valueOf(field, result);

    const verdict = result.then(
      (outcome) => valueOf(field, outcome),
      (error) => Promise.reject(undecodable(field, error)),
    );
    verdict.catch(() => {});
    return verdict;
  }

  #parse(data: Uint8Array): StandardSchemaV1.Result<T> | Promise<StandardSchemaV1.Result<T>> {
    const value = this.codec.decode(data);
    return this.schema ? this.schema["~standard"].validate(value) : { value: value as T };
  }
}

function undecodable(field: string, error: unknown): Error {
  return invalid(field, `cannot be decoded: ${errorText(error)}`);
}

function valueOf<T>(field: string, result: StandardSchemaV1.Result<T>): T {
  if (!result.issues) return result.value;
  throw invalid(field, `does not match the schema: ${result.issues.map(describe).join("; ")}`);
}

function describe({ path, message }: StandardSchemaV1.Issue): string {
  const keys = path?.map((segment) => String(typeof segment === "object" ? segment.key : segment));
  return keys?.length ? `${keys.join(".")}: ${message}` : message;
}
