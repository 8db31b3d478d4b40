import { performance } from "node:perf_hooks"; // Fake timers replace the global one.
import { setTimeout as delay } from "node:timers/promises";

export interface Deferred<T> {
  promise: Promise<T>;
  resolve: (value: T) => void;
}

export function deferred<T = void>(): Deferred<T> {
  let resolve!: (value: T) => void;
  const promise = new Promise<T>((r) => (resolve = r));
  return { promise, resolve };
}

/** Returns monotonic milliseconds that, unlike performance.now(), all threads agree on. */
export function sharedNow(): number {
  return performance.timeOrigin + performance.now();
}

/** Returns an exponential delay with jitter, from about 50 ms to `maxMs`. */
export function backoff(failures: number, maxMs = 2000): number {
  return Math.min(50 * 2 ** failures, maxMs) * (0.5 + Math.random() / 2);
}

/** Waits for `ms`, or until the signal is aborted. It never rejects. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await delay(Math.max(ms, 0), undefined, { signal }).catch(() => {});
}

/** Waits for a promise that cannot be cancelled. It rejects after `ms` or an abort. */
export function within<T>(promise: Promise<T>, ms: number, signal?: AbortSignal): Promise<T> {
  let fail!: () => void;
  const result = new Promise<T>((resolve, reject) => {
    fail = () => reject(new Error(`no response within ${Math.ceil(ms)} ms`));
    promise.then(resolve, reject);
  });
  const timer = setTimeout(fail, ms);
  signal?.addEventListener("abort", fail);
  return result.finally(() => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", fail);
  });
}
