// Runs one statement in the application's transaction, and translates its errors.
//
// When another member of a Promise.all fails, the application rolls back without waiting for a call.
// A later statement of that call must not commit alone, or with the connection's next transaction.

import { randomBytes } from "node:crypto";
import {
  dialects,
  mysqlTransactionCounters,
  postgresIfMarked,
  postgresMark,
  type Database,
  type ErrorKind,
  type Rows,
  type Statement,
} from "./dialects.js";
import { QueueBoxError, tooLarge } from "./errors.js";
import * as v from "./validate.js";

/**
 * Runs a statement in the transaction that is open now, once `verdict` has resolved. On MySQL and
 * SQL Server, the statement must itself fail outside a transaction. The error has the field `db` if
 * the transaction has ended, even if `verdict` rejects.
 */
export async function runInTransaction(
  tx: Database,
  statement: Statement,
  verdict: Promise<unknown> | undefined,
): Promise<void> {
  if (tx.dialect === "postgres") return runIfMarked(tx, statement, verdict);
  if (verdict && tx.dialect === "mysql") {
    const counters = async () => JSON.stringify(await run(tx, mysqlTransactionCounters));
    const before = await counters();
    await Promise.allSettled([verdict]);
    if ((await counters()) !== before) throw noTransaction();
  }
  // On SQL Server, the library must refuse the statements of a transaction that has ended.
  if (verdict) await verdict;
  await run(tx, statement);
}

async function runIfMarked(
  tx: Database,
  statement: Statement,
  verdict: Promise<unknown> | undefined,
): Promise<void> {
  const mark = randomBytes(8).toString("hex");
  await run(tx, postgresMark(mark));
  const [{ status }] = await Promise.allSettled([verdict]);
  const chosen: Statement = status === "fulfilled" ? statement : ["SELECT 1", []];
  const rows = await run(tx, postgresIfMarked(mark, chosen));
  if (rows.length === 0) throw noTransaction();
  await verdict;
}

/**
 * Keeps the transaction from committing after a failed completion. Call it straight after the
 * failure, so that its first statement precedes the connection's next transaction.
 */
export async function abort(tx: Database, schema: string | undefined): Promise<void> {
  try {
    if (tx.rollback) return void (await tx.rollback());
    if (tx.dialect === "mysql" && (await restartInProcedure(tx, schema))) return;
    for (const sql of dialects[tx.dialect].abort) await tx.run(sql, []);
  } catch {
    // The transaction or the connection has ended. PostgreSQL's last statement fails on purpose.
  }
}

/**
 * Completes no message, which fails and replaces an open MySQL transaction. Unlike separate
 * statements, that cannot begin a transaction after the application's ROLLBACK. It returns false if
 * the procedure did not run.
 */
async function restartInProcedure(tx: Database, schema: string | undefined): Promise<boolean> {
  const statement = dialects.mysql.complete({ schema, restart: true }, ["", "", ""], null, []);
  const error = await run(tx, statement).catch((error: unknown) => error);
  return error instanceof QueueBoxError || raised(tx, error, "invalid");
}

/**
 * Runs a statement. An error keeps only the driver's message and codes, because drivers and ORMs
 * attach the values, which include the payload and the claim token.
 */
export async function run(db: Database, statement: Statement): Promise<Rows> {
  try {
    return await db.run(...statement);
  } catch (thrown) {
    const { property } = dialects[db.dialect].errors;
    let error = Object(thrown) as Record<string, unknown>;
    for (let depth = 0; depth < 8 && error[property] === undefined && error.cause; depth++) {
      error = Object(error.cause) as Record<string, unknown>;
    }

    const codes = ["code", "errno", "sqlState", "number"].filter((name) => name in error);
    const bare = Object.assign(
      new Error(typeof error.message === "string" ? error.message : "the statement failed"),
      Object.fromEntries(codes.map((name) => [name, error[name]])),
    );
    throw translate(db, bare);
  }
}

export function noTransaction(): QueueBoxError {
  const problem =
    "is not in a transaction; await the call inside one, or pass a pool to enqueueInDatabase";
  return v.invalid("db", problem);
}

export function raised(tx: Database, error: unknown, kind: ErrorKind): boolean {
  const { errors } = dialects[tx.dialect];
  return (error as Record<string, unknown> | undefined)?.[errors.property] === errors[kind];
}

/** The name of a problem starts with its argument, as in ordering_key_too_long. */
const problemPattern = /queuebox: ((\w+?)_(?:too|out|is|not|and|has|malformed).*)/;

/** Converts an argument error, and explains missing routines. */
function translate(tx: Database, error: Error): Error {
  if (raised(tx, error, "noTransaction")) return noTransaction();
  if (raised(tx, error, "missing")) {
    const message =
      "cannot find QueueBox's routines; run queuebox-server migrate, " +
      `or set the client's sqlSchema to their location: ${error.message}`;
    return Object.assign(new Error(message), error);
  }

  if (!raised(tx, error, "invalid")) return error;
  const [, problem, argument] = problemPattern.exec(error.message) ?? [];
  if (!problem || !argument) return error;
  if (/^(payload|result)_too_large/.test(problem)) {
    return new QueueBoxError(tooLarge(argument, problem));
  }
  return v.invalid(argument.replace(/delay$/, "delay_ms"), `is invalid (${problem})`);
}
