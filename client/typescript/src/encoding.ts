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
