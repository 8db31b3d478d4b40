type Listener = ((event: Event) => unknown) | { handleEvent(event: Event): unknown };

/**
 * Returns a controller whose signal passes the errors of its listeners to `report`. Node.js treats
 * such an error as an uncaught exception, which would end every handler in the process.
 */
export function guardedController(report: (error: unknown) => void): AbortController {
  const controller = new AbortController();
  const { signal } = controller;

  const guards = new WeakMap<Listener, Listener>();
  const guard = (listener: Listener): Listener => {
    if (!listener) return listener;
    if (!guards.has(listener)) {
      guards.set(listener, async (event) => {
        try {
          await (typeof listener === "function"
            ? listener.call(signal, event)
            : listener.handleEvent(event));
        } catch (error) {
          report(error);
        }
      });
    }
    return guards.get(listener)!;
  };

  for (const method of ["addEventListener", "removeEventListener"] as const) {
    const original = signal[method].bind(signal);
    signal[method] = (type: string, listener: Listener, options?: boolean | object) =>
      original(type, guard(listener), options);
  }
  return controller;
}
