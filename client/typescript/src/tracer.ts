import type { MessageInfo } from "./message.js";

/** Records spans. `@queuebox/client/otel` implements it. Each method calls `run` inside a span. */
export interface Tracer {
  send<T>(queue: string, count: number, run: () => Promise<T>): Promise<T>;
  process<T>(message: MessageInfo, run: () => Promise<T>): Promise<T>;
  settle<T>(operation: string, message: MessageInfo, run: () => Promise<T>): Promise<T>;
  /** Returns the metadata with the current trace context, unless it already contains one. */
  inject(metadata: Record<string, string>): Record<string, string>;
}

export const noTracer: Tracer = {
  send: (_queue, _count, run) => run(),
  process: (_message, run) => run(),
  settle: (_operation, _message, run) => run(),
  inject: (metadata) => metadata,
};
