import { AsyncResource } from "node:async_hooks";
import type { Encoding } from "./encoding.js";
import { errorReport } from "./errors.js";
import { ActiveJob, type Job, type JobState } from "./job.js";
import type { Completion, Failure, MessageInfo } from "./message.js";
import { decodeFailure, requestedBy } from "./outcomes.js";

/**
 * Handles one message. Returning completes it and stores the value, unless that is null or
 * undefined. A value that cannot be stored is dropped, with a warning. Throwing retries the message.
 * So does returning work that has not run, such as a generator. Throw Reject, RetryAfter or Snooze
 * for other outcomes.
 */
export type Handler<Data = unknown, Result = unknown> = (
  job: Job<Data>,
) => Result | Promise<Result>;

/**
 * Wraps a handler. It must return the result of `next`, or a replacement for that result. If `next`
 * rejects, `instanceof` recognizes a Snooze, a Reject and a RetryAfter. To choose another outcome
 * and store the original error too, pass that error as the `cause` of a Reject or a RetryAfter.
 */
export type Middleware = (job: Job, next: () => Promise<unknown>) => unknown;

/** @internal */
export interface Execution {
  kind: "returned" | "requested" | "failed" | "undecodable";
  action: Completion | Failure;
  thrown?: unknown;
}

/** @internal Decodes a message, runs its handler and selects the settlement. It never rejects. */
export async function execute<Data>(
  payloads: Encoding<Data>,
  handler: Handler<Data>,
  middleware: readonly Middleware[],
  { info, payload }: { info: MessageInfo; payload: Uint8Array },
  state: JobState,
): Promise<Execution> {
  // On Node.js 20, AsyncLocalStorage.enterWith writes to the current resource. Until the first such
  // call, promises have none of their own, so after an `await` it would be one that all jobs share.
  const scope = new AsyncResource("QueueBoxJob");

  let job: Job<Data>;
  try {
    job = ActiveJob.create(info, await payloads.decode("payload", payload), state);
  } catch (thrown) {
    return { kind: "undecodable", action: decodeFailure(thrown), thrown };
  }

  // A schema can be asynchronous, and take any time.
  if (payloads.schema && (await state.handle?.ready()) === false) {
    return { kind: "requested", action: { type: "release" } };
  }

  const call = async (index: number): Promise<unknown> => {
    const layer = middleware[index];
    if (layer) return await runMiddleware(layer, job, () => call(index + 1));

    let value = await handler(job);
    // The result of items.map(async ...) is work that has not finished, or not even begun.
    if (Array.isArray(value) && value.some(isThenable)) value = await Promise.all(value);
    if (Array.isArray(value) ? value.some(isLazy) : isLazy(value)) {
      throw new TypeError(
        "the handler returned a generator, an observable or a query builder, whose work has not " +
          "run; run it in the handler",
      );
    }
    return value;
  };

  try {
    const value = await scope.runInAsyncScope(call, undefined, 0);
    return { kind: "returned", action: await state.completion(value, "drop") };
  } catch (thrown) {
    const action = requestedBy(thrown);
    if (action) return { kind: "requested", action, thrown };
    return { kind: "failed", action: { type: "retry", error: errorReport(thrown) }, thrown };
  }
}

function hasMethod(value: unknown, name: PropertyKey): boolean {
  return typeof (value as Record<PropertyKey, unknown> | undefined)?.[name] === "function";
}

function isThenable(value: unknown): boolean {
  return hasMethod(value, "then");
}

/** Recognizes work that `await` does not start. The builders are those of Kysely and TypeORM. */
function isLazy(value: unknown): boolean {
  if (typeof value !== "object") return false;
  if (hasMethod(value, "next")) return hasMethod(value, "throw");
  if (hasMethod(value, "execute"))
    return hasMethod(value, "compile") || hasMethod(value, "getQuery");
  return hasMethod(value, (Symbol as { observable?: symbol }).observable ?? "@@observable");
}

/** If the middleware returns without awaiting `next`, the outcome of `next` applies instead. */
async function runMiddleware(
  layer: Middleware,
  job: Job,
  next: () => Promise<unknown>,
): Promise<unknown> {
  let pending: Promise<unknown> | undefined;
  const clear = () => (pending = undefined);
  const value = await layer(job, () => {
    // Starting in a microtask keeps even a synchronous failure pending until such middleware returns.
    pending = Promise.resolve().then(next);
    pending.then(clear, clear);
    return pending;
  });
  return pending ?? value;
}
