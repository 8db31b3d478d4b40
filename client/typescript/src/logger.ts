/** Receives log lines. `console` is a Logger. */
export interface Logger {
  info(message: string): void;
  warn(message: string): void;
  error(message: string): void;
}

export type Log = (level: keyof Logger, message: string) => void;

export function logTo(logger: Logger | undefined): Log {
  return (level, message) => {
    try {
      if (logger) logger[level](`queuebox: ${message}`);
      else console.error(`${level.toUpperCase()} queuebox: ${message}`);
    } catch {
      // A faulty logger must not prevent a settlement.
    }
  };
}
