import type { Client } from "./client.js";
import { QueueBoxError, statusOf, tooLarge } from "./errors.js";
import { AdminService } from "./gen/queuebox/v1/admin_service_pb.js";
import { isTemporary } from "./status.js";
import { invalid } from "./validate.js";

/** The SQL of a queue's client transactions. See docs/guides/client-transactions.md. */
export type Statements = Record<"enqueue" | "complete", string> & { notify?: string };

const contractVersion = 1;

/** A server upgrade can change the statements. */
const maxAgeMs = 60_000;

const caches = new WeakMap<Client, Map<string, { statements: Statements; expiry: number }>>();

/** Returns a queue's PostgreSQL statements. Cached statements stay usable during a server outage. */
export async function statementsFor(client: Client, queue: string): Promise<Statements> {
  if (!caches.has(client)) caches.set(client, new Map());
  const cache = caches.get(client)!;
  const cached = cache.get(queue);
  if (cached && performance.now() < cached.expiry) return cached.statements;
  // The caller's transaction may be open, so a refresh has a short timeout.
  const statements = await fetchStatements(client, queue, cached ? 1000 : client.timeoutMs).catch(
    (error: unknown) => {
      if (cached && isTemporary(statusOf(error))) return cached.statements;
      throw error;
    },
  );
  cache.set(queue, { statements, expiry: performance.now() + maxAgeMs });
  return statements;
}

async function fetchStatements(
  client: Client,
  queue: string,
  timeoutMs: number,
): Promise<Statements> {
  const method = AdminService.method.getTransactionSql;
  const response = await client.connection.call(method, () => ({ queue }), {
    idempotent: true,
    timeoutMs,
  });
  if (response.dialect !== "postgres" || response.contractVersion !== contractVersion) {
    throw new QueueBoxError({
      code: "FAILED_PRECONDITION",
      message: `client transactions need a server on postgres with SQL contract ${contractVersion}, but this server uses ${response.dialect} with contract ${response.contractVersion}`,
    });
  }
  return Object.fromEntries(response.statements.map(({ name, sql }) => [name, sql])) as Statements;
}

/** Replaces a constraint violation, whose details quote the payload, with a QueueBoxError. */
export function enqueueFailed(error: Error & { code?: string; constraint?: string }): never {
  const { code, constraint = "", message } = error;
  if (code !== "23514") throw error; // check_violation
  if (constraint === "payload_too_large") throw new QueueBoxError(tooLarge("payload", constraint));
  if (constraint === "queue_not_found")
    throw new QueueBoxError({ code: "NOT_FOUND", reason: "QUEUE_NOT_FOUND", message });
  // Each constraint's name starts with its field, as in ordering_key_too_long.
  const field = constraint.startsWith("delay")
    ? "delay_ms"
    : constraint.replace(/_(too|out)_.*/, "");
  throw invalid(field, `violates ${constraint}; see the limits in docs/reference/errors.md`);
}

/** The complete statement reports an oversized result as invalid_text_representation. */
export function completeFailed(error: Error & { code?: string }): never {
  throw error.code === "22P02"
    ? new QueueBoxError(tooLarge("result", "over --max-payload-bytes"))
    : error;
}
