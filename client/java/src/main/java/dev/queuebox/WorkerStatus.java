package dev.queuebox;

/**
 * The state of a worker at one moment.
 *
 * @param error why the worker is failed, stuck or disconnected, or null
 * @param running the number of handlers that are running
 */
public record WorkerStatus(State state, QueueBoxException error, int running) {
  /** The stage of a worker in its lifecycle. */
  public enum State {
    /** The server has not yet answered for every queue. */
    STARTING,
    /** The server answers the worker's claims. */
    RUNNING,
    /** Claims fail with a transient error. The worker keeps trying. */
    DISCONNECTED,
    /**
     * Every slot of a queue has a handler that still runs a stop timeout after its cancellation.
     * The worker recovers if one returns.
     */
    STUCK,
    /** The worker claims no more messages and waits for its handlers. */
    STOPPING,
    /** The worker has stopped on request. */
    STOPPED,
    /** A permanent error stopped the worker. */
    FAILED
  }

  /**
   * Returns whether the state is {@code RUNNING}. A server outage makes it false, so fail a
   * liveness probe only on {@code STUCK} and {@code FAILED}.
   */
  public boolean healthy() {
    return state == State.RUNNING;
  }
}
