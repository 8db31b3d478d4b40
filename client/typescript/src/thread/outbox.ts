import type { MessagePort } from "node:worker_threads";
import type { ThreadEvent } from "./protocol.js";

/** Sends events to the application thread, in one batch per turn of the event loop. */
export class Outbox {
  readonly #events: ThreadEvent[] = [];

  constructor(readonly port: MessagePort) {}

  emit(event: ThreadEvent): void {
    if (this.#events.push(event) === 1)
      setImmediate(() => this.port.postMessage(this.#events.splice(0)));
  }

  /** Logs a warning, which is rate-limited if it has a detail. */
  warn(summary: string, detail?: string): void {
    this.emit({ type: "warning", summary, detail });
  }
}
