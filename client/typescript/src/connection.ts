import type {
  DescMessage,
  DescMethodUnary,
  MessageInitShape,
  MessageShape,
} from "@bufbuild/protobuf";
import type { Transport } from "@connectrpc/connect";
import { backoff, sleep, within } from "./async.js";
import { RetryBudget } from "./budget.js";
import { readToken, tokenRule, type Config } from "./config.js";
import { clientClosed, errorText, QueueBoxError, statusOf, type Status } from "./errors.js";
import { Session } from "./session.js";
import { fromRpc, isTemporary } from "./status.js";
import { check } from "./validate.js";

const userAgent = "queuebox-typescript/0.1.0";
const credentialGraceMs = 30_000;

/** The longest wait of one long poll. It equals the server's default limit. */
export const maxPollMs = 20_000;

export interface RetryOptions {
  /** False if the request must not be repeated after it may have been applied. */
  idempotent?: boolean;
  /** The time limit for all attempts together. It defaults to the client's timeout. */
  timeoutMs?: number;
  signal?: AbortSignal;
  onRetry?: (status: Status) => void;
}

/** Sends RPCs with credentials, retries and failover. Each thread has its own Connection. */
export class Connection {
  readonly #sessions = new Set<Session>();
  #current: Session | undefined;
  #turn = 0;
  #closed = false;
  #authenticated = false;

  constructor(
    readonly config: Config,
    readonly token: () => string | Promise<string>,
  ) {}

  /** Sends a unary request and retries temporary failures. A function builds it for each attempt. */
  async call<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: () => MessageInitShape<I>,
    options: RetryOptions,
  ): Promise<MessageShape<O>> {
    const budget = new RetryBudget(options.timeoutMs ?? this.config.timeoutMs);
    try {
      return await this.#retry(method, request, budget, options);
    } finally {
      budget.close();
    }
  }

  async #retry<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: () => MessageInitShape<I>,
    budget: RetryBudget,
    { idempotent = true, timeoutMs, signal, onRetry }: RetryOptions,
  ): Promise<MessageShape<O>> {
    let outcomeUnknown = false;
    let credentialDeadline: number | undefined;
    let cause: Status | undefined;
    for (let failures = 0; ; failures++) {
      signal?.throwIfAborted();

      let status: Status;
      try {
        const limit = Math.min(budget.remainingMs(), maxPollMs + this.config.timeoutMs);
        return await this.callOnce(method, request(), limit, signal);
      } catch (error) {
        signal?.throwIfAborted();
        status = statusOf(error);
      }

      outcomeUnknown ||= status.outcomeUnknown ?? false;
      // A call without a deadline also outlasts internal server errors.
      let retry = isTemporary(status) || (timeoutMs === Infinity && status.outcomeUnknown);
      if (this.#credentialMayRecover(status)) {
        credentialDeadline ??= performance.now() + credentialGraceMs;
        retry = performance.now() < credentialDeadline;
      }

      // The timeout of an unsent retry must not hide why the earlier tries failed. A timer can fire
      // up to a millisecond early.
      const timedOut = status.code === "UNAVAILABLE" && budget.remainingMs() <= 1;
      if (!cause || outcomeUnknown || !timedOut) cause = status;

      const delay = Math.max(backoff(failures), status.retryDelayMs ?? 0);
      if (!retry || (outcomeUnknown && !idempotent) || delay >= budget.remainingMs()) {
        throw this.#describe(method.name, { ...cause, outcomeUnknown });
      }

      onRetry?.(status);
      await sleep(delay, signal);
    }
  }

  /** Sends a unary request without retries. */
  callOnce<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: MessageInitShape<I>,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<MessageShape<O>> {
    return this.use(timeoutMs, signal, async (transport, headers, remainingMs) => {
      const response = await transport.unary(method, signal, remainingMs, headers, request);
      this.#authenticated = true;
      return response.message;
    });
  }

  /** Connects and runs one RPC. Every error becomes a QueueBoxError. */
  async use<T>(
    timeoutMs: number,
    signal: AbortSignal | undefined,
    rpc: (transport: Transport, headers: Record<string, string>, remainingMs: number) => Promise<T>,
  ): Promise<T> {
    const deadline = performance.now() + timeoutMs;
    const remaining = () => Math.max(Math.ceil(deadline - performance.now()), 1);

    try {
      if (this.config.tokenFile) this.config.token = readToken(this.config.tokenFile);
    } catch {
      // The previous token applies while the file is being replaced.
    }
    const token = (this.config.token ?? (await this.fetchToken(remaining(), signal))).trim();
    const headers = { "user-agent": userAgent, ...(token && { authorization: `Bearer ${token}` }) };
    if (this.#closed) throw new QueueBoxError(clientClosed);

    const session = (this.#current ??= new Session(this.config, this.#turn++));
    this.#sessions.add(session);
    session.calls++;
    let sent = false;

    try {
      // Connecting separately shows whether a failed request can have reached the server.
      await session.connect(remaining(), signal);
      signal?.throwIfAborted();
      sent = true;
      return await rpc(session.transport, headers, remaining());
    } catch (error) {
      if (this.#closed) throw new QueueBoxError({ ...clientClosed, outcomeUnknown: sent });
      const status = fromRpc(error, sent);
      const broken = !sent || (status.code === "UNAVAILABLE" && !signal?.aborted);
      const mayHaveExpired = status.code === "UNAUTHENTICATED" && "cert" in this.config.tls;
      if (broken || mayHaveExpired) this.rotate(session.transport);
      throw new QueueBoxError(status);
    } finally {
      session.calls--;
      this.#closeUnused();
    }
  }

  /** Calls the token callback and validates its result. */
  async fetchToken(timeoutMs: number, signal?: AbortSignal): Promise<string> {
    try {
      const token = await within(Promise.resolve(this.token()), timeoutMs, signal);
      check("token", token, tokenRule);
      return token;
    } catch (error) {
      throw new QueueBoxError({
        code: "UNAUTHENTICATED",
        message: `the token callback failed: ${errorText(error)}`,
      });
    }
  }

  /**
   * Sends later RPCs to the next address, unless the failed transport has already been replaced.
   * RPCs in progress continue.
   */
  rotate(failed = this.#current?.transport): void {
    if (failed !== this.#current?.transport) return;
    this.#current = undefined;
    this.#closeUnused();
  }

  close(): void {
    this.#closed = true;
    for (const session of this.#sessions) session.close();
    this.#sessions.clear();
  }

  #closeUnused(): void {
    for (const session of this.#sessions) {
      if (session === this.#current || session.calls > 0) continue;
      this.#sessions.delete(session);
      session.close();
    }
  }

  /** A fixed credential that has never worked is a configuration error, which a retry cannot fix. */
  #credentialMayRecover({ code, metadata }: Status): boolean {
    const worked = this.#authenticated || metadata?.cause === "REVOKED";
    return code === "UNAUTHENTICATED" && (worked || this.config.token === undefined);
  }

  #describe(method: string, status: Status): QueueBoxError {
    let message = status.message;
    if (status.code === "UNAVAILABLE") {
      const address = this.config.servers.map((server) => server.address).join(",");
      const effect = status.outcomeUnknown ? "may have been applied" : "was not applied";
      message = `the server at ${address} is unavailable (${message}); the request ${effect}`;
    }
    return new QueueBoxError({ ...status, message: `${method} failed: ${message}` });
  }
}
