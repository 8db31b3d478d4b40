// Adapts drivers and ORMs. Their types are structural, so that none of them must be installed.
// A `run` calls `then` on a lazy query, so that the query is queued before a sibling's rollback.

import type { Database, Dialect, Rows, SqlValue } from "./dialects.js";
import * as v from "./validate.js";

interface PgClient {
  query(sql: string, values: unknown[]): Promise<{ rows: unknown[] }>;
}

/** Adapts a `pg.Client`, a `pg.Pool` or the result of `pool.connect()`. */
export function fromPg(client: PgClient): Database {
  expect(
    typeof client?.query === "function",
    "a pg.Client, a pg.Pool or the result of pool.connect()",
  );
  return {
    dialect: "postgres",
    kind: "getTypeParser" in client ? "connection" : "pool",
    run: async (sql, values) => (await client.query(sql, values)).rows,
  };
}

/** Adapts the `sql` object of postgres.js, or the argument of the callback of `sql.begin`. */
export function fromPostgresJs(sql: {
  unsafe(sql: string, values: never[]): PromiseLike<Rows>;
}): Database {
  expect(
    typeof sql?.unsafe === "function",
    "a postgres.js object or the argument of the callback of sql.begin()",
  );
  const outside = "release" in sql ? "connection" : "pool";
  return {
    dialect: "postgres",
    kind: "savepoint" in sql ? "transaction" : outside,
    run: async (text, values) => sql.unsafe(text, values as never[]).then((rows) => rows),
  };
}

/** Adapts a connection or a pool from `mysql2/promise`. */
export function fromMysql2(connection: {
  query(sql: string): Promise<[unknown, unknown]>;
  execute(sql: string, values: SqlValue[]): Promise<[unknown, unknown]>;
}): Database {
  // Only the callback API has a promise method.
  expect(
    connection?.execute !== undefined && !("promise" in connection),
    "a connection or a pool from mysql2/promise",
  );

  return {
    dialect: "mysql",
    kind: "getConnection" in connection ? "pool" : "connection",
    // MySQL cannot prepare every statement that controls a transaction.
    async run(sql, values) {
      const [results] = await (values.length
        ? connection.execute(sql, values)
        : connection.query(sql));
      return firstResultSet(results);
    },
  };
}

/** Adapts a `Transaction` or a `ConnectionPool` from `mssql`. */
export function fromMssql(source: {
  request(): {
    input(name: string, value: unknown): unknown;
    query(sql: string): Promise<{ recordset?: unknown[] }>;
  };
  rollback?(): Promise<unknown>;
}): Database {
  expect(typeof source?.request === "function", "an mssql Transaction or ConnectionPool");

  const run = async (sql: string, values: SqlValue[]) => {
    const request = source.request();
    values.forEach((value, i) => request.input(`p${i + 1}`, value));
    return (await request.query(sql)).recordset ?? [];
  };
  return {
    dialect: "sqlserver",
    kind: source.rollback ? "transaction" : "pool",
    run,
    rollback: async () => source.rollback?.(),
  };
}

interface KnexTransaction {
  raw(sql: string, values: SqlValue[]): PromiseLike<unknown>;
  isCompleted?: () => boolean;
  commit?: (value?: unknown) => unknown;
  parentTransaction?: KnexTransaction;
}

/** Adapts a Knex instance, or a transaction from `knex.transaction()`. */
export function fromKnex(trx: KnexTransaction, dialect: Dialect): Database {
  expect(
    typeof trx?.raw === "function",
    "a Knex instance or a transaction from knex.transaction()",
  );

  return {
    dialect,
    kind: trx.isCompleted ? "transaction" : "pool",
    async run(sql, values) {
      const [strings, ...ordered] = template(sql, values);
      try {
        return await trx.raw(strings.join("?"), ordered).then((raw) => rowsOf(dialect, raw));
      } catch (error) {
        // Knex puts the statement, with its values, before the driver's message.
        if (error instanceof Error) error.message = error.message.split(" - ").at(-1)!;
        throw error;
      }
    },
    refuseCommit: dialect === "sqlserver" ? () => refuseCommit(trx) : undefined,
  };
}

/**
 * SQL Server has no read-only transactions, so only Knex's own commit can refuse the later writes.
 * Its public rollback would release a connection that Knex uses again when the callback ends.
 */
function refuseCommit(trx: KnexTransaction): void {
  let outermost = trx;
  while (outermost.parentTransaction) outermost = outermost.parentTransaction;
  outermost.commit = () =>
    Promise.reject(new Error("cannot commit after completeInTransaction failed; roll back"));
}

/** Adapts a Kysely instance or transaction. `sql` is the template tag that `kysely` exports. */
export function fromKysely<Executor>(
  trx: { isTransaction: boolean; withoutPlugins(): Executor },
  dialect: Dialect,
  sql: Tag<{
    execute(executor: NoInfer<Executor>): Promise<{ rows: unknown[] }>;
  }>,
): Database {
  expect(typeof trx?.withoutPlugins === "function", "a Kysely instance or transaction");
  v.check("sql", sql, v.callable);
  // Plugins that rename columns would mistake MySQL's result sets for rows.
  const plain = trx.withoutPlugins();
  const toRows = ({ rows }: { rows: unknown[] }) =>
    dialect === "mysql" ? firstResultSet(rows) : rows;
  return {
    dialect,
    kind: trx.isTransaction ? "transaction" : "pool",
    run: async (text, values) => toRows(await sql(...template(text, values)).execute(plain)),
  };
}

/**
 * Adapts a Drizzle database or transaction on node-postgres, postgres.js or mysql2. `sql` is the
 * template tag that `drizzle-orm` exports.
 */
export function fromDrizzle<Query>(
  tx: { execute(query: NoInfer<Query>): PromiseLike<unknown> },
  dialect: "postgres" | "mysql",
  sql: Tag<Query>,
): Database {
  expect(
    typeof tx?.execute === "function",
    "a Drizzle database or the argument of the callback of db.transaction()",
  );
  v.check("sql", sql, v.callable);
  return {
    dialect,
    kind: "rollback" in tx ? "transaction" : "pool",
    run: async (text, values) =>
      tx.execute(sql(...template(text, values))).then((response) => rowsOf(dialect, response)),
  };
}

interface Queryable {
  query(sql: string, values: SqlValue[]): Promise<unknown>;
}

interface QueryRunner extends Queryable {
  readonly isTransactionActive: boolean;
  startTransaction(): Promise<void>;
  rollbackTransaction(): Promise<void>;
}

/** Adapts a DataSource, an EntityManager or a QueryRunner of TypeORM. */
export function fromTypeOrm(
  source: QueryRunner | (Queryable & { readonly queryRunner?: QueryRunner }),
  dialect: Dialect,
): Database {
  expect(typeof source?.query === "function", "a DataSource, an EntityManager or a QueryRunner");
  const runner = "isTransactionActive" in source ? source : source.queryRunner;

  const run = async (sql: string, values: SqlValue[]) => {
    // TypeORM numbers SQL Server's parameters from 0.
    const text = sql.replace(/@p(\d+)/g, (_, n: string) => `@${Number(n) - 1}`);
    const result = await (runner ?? source).query(text, values);
    return dialect === "mysql" ? firstResultSet(result) : ((result ?? []) as unknown[]);
  };

  if (!runner) return { dialect, kind: "pool", run };
  return {
    dialect,
    kind: runner.isTransactionActive ? "transaction" : "connection",
    run,
    get rollback() {
      // When mssql sees a rollback, it releases the connection and refuses statements and the commit.
      if (dialect === "sqlserver") return () => run("IF @@TRANCOUNT > 0 ROLLBACK TRANSACTION", []);
      // A restart can race with the application's rollback, so only a nested transaction gets one.
      // TypeORM shows the depth only in this protected field.
      const { transactionDepth = Infinity } = runner as { transactionDepth?: number };
      const nested = runner.isTransactionActive && transactionDepth > 1;
      return nested ? () => restartReadOnly(runner, dialect) : undefined;
    },
  };
}

/**
 * Replaces a transaction with a read-only one of the same depth. If TypeORM found a savepoint
 * missing, it would return the connection to its pool in the middle of a transaction.
 */
async function restartReadOnly(runner: QueryRunner, dialect: Dialect): Promise<void> {
  let depth = 0;
  try {
    for (; runner.isTransactionActive; depth++) await runner.rollbackTransaction();
    await runner.startTransaction();
  } finally {
    // MySQL has no savepoints left after a deadlock, so the loop can fail.
    if (dialect === "mysql") await runner.query("ROLLBACK", []);
    await runner.query(`${dialect === "mysql" ? "START" : "SET"} TRANSACTION READ ONLY`, []);
  }
  for (; depth > 1; depth--) await runner.startTransaction();
}

function expect(condition: unknown, expected: string): void {
  if (!condition) throw v.invalid("db", `must be ${expected}`);
}

type Tag<Result> = (strings: TemplateStringsArray, ...values: SqlValue[]) => Result;

/** Converts a statement to the arguments of a template tag. */
function template(sql: string, values: SqlValue[]): Parameters<Tag<unknown>> {
  const placeholder = /\?|\$\d+|@p\d+/g;
  const strings = sql.split(placeholder);
  const ordered = (sql.match(placeholder) ?? []).map(
    (name, i) => values[name === "?" ? i : Number(name.replace(/\D+/, "")) - 1] ?? null,
  );
  return [Object.assign(strings, { raw: strings }), ...ordered];
}

/** Finds the rows in a driver's response, which Knex and Drizzle return unchanged. */
function rowsOf(dialect: Dialect, response: unknown): unknown[] {
  if (dialect === "mysql") return firstResultSet((response as unknown[])[0]);
  return Array.isArray(response) ? response : ((response as { rows?: unknown[] })?.rows ?? []);
}

/** mysql2 returns a status, rows, or a list of a procedure's result sets and a status. */
function firstResultSet(results: unknown): unknown[] {
  if (!Array.isArray(results)) return [];
  return Array.isArray(results[0]) ? results[0] : results;
}
