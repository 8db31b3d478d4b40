import type { MessagePort } from "node:worker_threads";
import type { ThreadEvent } from "./protocol.js";

const warningIntervalMs = 30_000;

/** Sends events to the application thread, in one batch per turn of the event loop. */
export class Outbox {
  readonly #events: ThreadEvent[] = [];
  readonly #recentWarnings = new Set<string>();

  constructor(readonly port: MessagePort) {}

  emit(event: ThreadEvent): void {
    if (this.#events.push(event) === 1)
      setImmediate(() => this.port.postMessage(this.#events.splice(0)));
  }

  /** Logs a warning, unless one with the same summary was logged recently. */
  warn(summary: string, detail: string): void {
    if (this.#recentWarnings.has(summary)) return;
    this.#recentWarnings.add(summary);
    setTimeout(() => this.#recentWarnings.delete(summary), warningIntervalMs);
    this.emit({ type: "log", level: "warn", message: `${summary}: ${detail}` });
  }
}
