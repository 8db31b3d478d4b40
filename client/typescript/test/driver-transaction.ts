// A transaction through a real driver. TestDriverTransaction in test/sdk provides the database.
// Only `drivers` may depend on the engine, so that a run on MySQL also checks the SQL Server test.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  completeInTransaction,
  enqueueInTransaction,
  fromMssql,
  fromMysql2,
  type Database,
} from "@queuebox/client/sql";
import mssql from "mssql";
import mysql from "mysql2/promise";
import { connect, hang, startServer } from "./support.js";

function setting(name: string): string {
  const value = process.env[`QUEUEBOX_TEST_DB_${name}`];
  assert.ok(value !== undefined, `set QUEUEBOX_TEST_DB_${name}`);
  return value;
}

/** A connection with an open transaction. */
interface Session {
  db: Database;
  query(sql: string): Promise<unknown>;
  commit(): Promise<unknown>;
  rollback(): Promise<unknown>;
  close(): Promise<unknown>;
}

const host = setting("HOST");
const login = {
  port: Number(setting("PORT")),
  user: setting("USER"),
  password: setting("PASSWORD"),
  database: setting("NAME"),
};

const drivers: Record<string, () => Promise<Session>> = {
  async mssql() {
    const options = { trustServerCertificate: true };
    const pool = new mssql.ConnectionPool({ ...login, server: host, options });
    await pool.connect();
    const transaction = pool.transaction();
    await transaction.begin();
    return {
      db: fromMssql(transaction),
      query: async (sql) => (await transaction.request().query(sql)).recordset,
      commit: () => transaction.commit(),
      rollback: () => transaction.rollback(),
      close: () => pool.close(),
    };
  },
  async mysql() {
    const connection = await mysql.createConnection({ ...login, host });
    await connection.beginTransaction();
    return {
      db: fromMysql2(connection),
      query: async (sql) => (await connection.query(sql))[0],
      commit: () => connection.commit(),
      rollback: () => connection.rollback(),
      close: () => connection.end(),
    };
  },
};

const ignore = () => {};

async function transact<T>(body: (session: Session) => Promise<T>): Promise<T> {
  const session = await drivers[setting("ENGINE")]!();
  try {
    return await body(session);
  } finally {
    // A pool does not close while a transaction holds its connection.
    await session.rollback().catch(ignore);
    await session.close();
  }
}

function write(session: Session, entry: string) {
  return session.query(`INSERT INTO ledger (entry) VALUES ('${entry}')`);
}

/** Returns the committed entries, and deletes them. */
function takeEntries(): Promise<string> {
  return transact(async (session) => {
    const rows = await session.query("SELECT entry FROM ledger ORDER BY entry");
    await session.query("DELETE FROM ledger");
    await session.commit();
    return (rows as { entry: string }[]).map((row) => row.entry).join();
  });
}

test("a transaction commits all of its writes or none", async () => {
  const { queue } = connect(await startServer(setting("URL")));
  await transact(async (session) => {
    await session.query("CREATE TABLE ledger (entry varchar(20))");
    await session.commit();
  });

  // A rollback discards the row and the message, and a commit stores both.
  await transact(async (session) => {
    await write(session, "discarded");
    await enqueueInTransaction(session.db, queue, "discarded");
    await session.rollback();
  });
  await transact(async (session) => {
    await write(session, "kept");
    await enqueueInTransaction(session.db, queue, "kept");
    await session.commit();
  });
  assert.equal(await takeEntries(), "kept");
  const jobs = await queue.claim({ maxMessages: 10, waitMs: hang.timeoutMs });
  assert.equal(jobs.map((job) => job.data).join(), "kept");

  // After a refused enqueue, a commit stores all of the caller's rows or none.
  await transact(async (session) => {
    await write(session, "debit");
    const options = { orderingKey: "k".repeat(300) };
    const refused = enqueueInTransaction(session.db, queue, "refused", options);
    await assert.rejects(refused, { code: "INVALID_ARGUMENT", field: "ordering_key" });
    await write(session, "credit").catch(ignore);
    await session.commit().catch(ignore);
  });
  assert.match(await takeEntries(), /^(credit,debit)?$/);

  // The first completion ends the claim, so the second must commit nothing.
  await transact(async (session) => {
    await completeInTransaction(session.db, jobs[0]!);
    await write(session, "completed");
    await session.commit();
  });
  await transact(async (session) => {
    await write(session, "lost");
    await assert.rejects(completeInTransaction(session.db, jobs[0]!), { reason: "CLAIM_LOST" });
    await session.commit().catch(ignore);
  });
  assert.equal(await takeEntries(), "completed");
});
