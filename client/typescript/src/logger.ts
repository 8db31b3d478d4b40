/** Receives log lines. `console` is a Logger. */
export interface Logger {
  info(message: string): void;
  warn(message: string): void;
  error(message: string): void;
}

/** A line with a `detail` is dropped if the same `summary` was logged in the last 30 seconds. */
export type Log = (level: keyof Logger, summary: string, detail?: string) => void;

export function logTo(logger: Logger | undefined): Log {
  const recent = new Set<string>();
  return (level, summary, detail) => {
    if (detail !== undefined) {
      if (recent.has(summary)) return;
      recent.add(summary);
      setTimeout(() => recent.delete(summary), 30_000).unref();
    }

    const message = detail ? `${summary}: ${detail}` : summary;
    try {
      if (logger) logger[level](`queuebox: ${message}`);
      else console.error(`${level.toUpperCase()} queuebox: ${message}`);
    } catch {
      // A faulty logger must not prevent a settlement.
    }
  };
}
