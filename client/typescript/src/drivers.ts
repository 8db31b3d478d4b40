// Adapts the database drivers. Their types are structural, so that no driver must be installed.

import * as v from "./validate.js";

/** `mysql` includes MariaDB. */
export type Dialect = "postgres" | "mysql" | "sqlserver";

export type SqlValue = string | number | Date | Buffer | null;

/** An open transaction. Implement this interface to use another driver or an ORM. */
export interface TransactionAdapter {
  readonly dialect: Dialect;
  /**
   * Runs a statement and returns the rows of its first result set, if any. The placeholders are
   * `$1` on PostgreSQL, `?` on MySQL and `@p1` on SQL Server. Errors must carry the database's
   * code: the SQLSTATE in `code` on PostgreSQL, `errno` on MySQL and `number` on SQL Server.
   */
  run(sql: string, values: SqlValue[]): Promise<readonly unknown[]>;
  /** Makes sure that nothing the transaction has written can commit. */
  rollback(): Promise<unknown>;
  /** Reports whether a transaction is open. Omit it if `run` fails outside a transaction. */
  isOpen?(): Promise<boolean>;
}

/** A `pg.Client` or the result of `pool.connect()`. */
export interface PgClient {
  query(sql: string, values?: unknown[]): Promise<{ rows: unknown[] }>;
  getTypeParser: unknown;
}

/** A connection from `mysql2/promise`, or the result of its `pool.getConnection()`. */
export interface MysqlConnection {
  query(sql: string): Promise<[unknown, unknown]>;
  execute(sql: string, values: SqlValue[]): Promise<[unknown, unknown]>;
  beginTransaction: unknown;
  /** Excludes a pool, which can run each statement on a different connection. */
  getConnection?: never;
}

/** A `Transaction` from `mssql`. */
export interface MssqlTransaction {
  request(): {
    input(name: string, value: unknown): unknown;
    query(sql: string): Promise<{ recordset?: unknown[] }>;
  };
  rollback(): Promise<unknown>;
}

/** A transaction that the application has begun. */
export type Transaction = PgClient | MysqlConnection | MssqlTransaction | TransactionAdapter;

/** @internal Recognizes a driver by methods that its pool does not have. */
export function adapt(db: Transaction): TransactionAdapter {
  const has = (...names: string[]) => names.every((name) => name in Object(db));
  if (has("dialect", "run", "rollback")) return db as TransactionAdapter;
  if (has("query", "getTypeParser")) return fromPg(db as PgClient);
  if (has("request", "rollback")) return fromMssql(db as MssqlTransaction);
  // Only the callback API of mysql2 has a promise method.
  if (has("execute", "beginTransaction") && !has("getConnection") && !has("promise")) {
    return fromMysql(db as MysqlConnection);
  }
  throw v.invalid(
    "db",
    "must be a pg client, a mysql2/promise connection, an mssql Transaction or a TransactionAdapter; a pool cannot hold a transaction",
  );
}

function fromPg(db: PgClient): TransactionAdapter {
  return {
    dialect: "postgres",
    run: async (sql, values) => (await db.query(sql, values)).rows,
    // After a ROLLBACK, the caller's next statements would commit one by one. After an error, they
    // fail.
    rollback: () => db.query("SELECT 'completeInTransaction failed'::integer").catch(() => {}),
    // Asks the database, because the driver's transaction status ignores queued statements.
    async isOpen() {
      try {
        await db.query("SAVEPOINT queuebox; RELEASE queuebox");
        return true;
      } catch (error) {
        if ((error as { code?: string }).code !== "25P01") throw error; // no_active_sql_transaction
        return false;
      }
    },
  };
}

/** Flags of the server status in MySQL's protocol. */
const inTransaction = 1;
const autocommit = 2;

function fromMysql(db: MysqlConnection): TransactionAdapter {
  async function isOpen() {
    const [header] = await db.query("DO 0");
    const { serverStatus } = header as { serverStatus: number };
    return (serverStatus & inTransaction) !== 0 || (serverStatus & autocommit) === 0;
  }
  return {
    dialect: "mysql",
    // Unlike query, execute binds the values, so they never appear in the driver's errors.
    async run(sql, values) {
      const [results] = await db.execute(sql, values);
      return Array.isArray(results) ? (results[0] as unknown[]) : [];
    },
    async rollback() {
      if (!(await isOpen())) return;
      await db.query("ROLLBACK");
      // Otherwise the caller's next statements would commit one by one.
      await db.query("START TRANSACTION READ ONLY");
    },
    isOpen,
  };
}

function fromMssql(transaction: MssqlTransaction): TransactionAdapter {
  return {
    dialect: "sqlserver",
    async run(sql, values) {
      const request = transaction.request();
      values.forEach((value, i) => request.input(`p${i + 1}`, value));
      return (await request.query(sql)).recordset ?? [];
    },
    rollback: () => transaction.rollback(),
  };
}
