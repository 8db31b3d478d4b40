// `make test-orm` copies this file and support.ts next to each set of library versions.
// tedious and tarn come with mssql, which the package itself installs.

import assert from "node:assert/strict";
import type { EventEmitter } from "node:events";
import { test, type TestContext } from "node:test";
import { inspect } from "node:util";
import { bytes } from "@queuebox/client";
import * as qb from "@queuebox/client/sql";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle as drizzleMysql } from "drizzle-orm/mysql2";
import { drizzle as drizzlePg } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import knex from "knex";
import * as kysely from "kysely";
import mysqlCallbacks from "mysql2";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import * as tarn from "tarn";
import * as tedious from "tedious";
import { DataSource } from "typeorm";
import * as yup from "yup";
import * as support from "./support.js";

type Engine = "postgres" | "mysql";
type Work = (tx: qb.Database, nest: Begin) => Promise<unknown>;
type Begin = (work: Work) => Promise<unknown>;

interface Library {
  begin: Begin;
  /** Adapts something that is not a transaction. */
  outside(): qb.Database;
  end(): Promise<unknown>;
}

/** Nests with plain SQL, for libraries that have no nested transactions. */
function withSavepoints(tx: qb.Database, work: Work): Promise<unknown> {
  return work(tx, async (inner) => {
    await tx.run("SAVEPOINT nested", []);
    await withSavepoints(tx, inner).catch(async (error) => {
      await tx.run("ROLLBACK TO SAVEPOINT nested", []);
      throw error;
    });
  });
}

async function byHand(tx: qb.Database, work: Work): Promise<void> {
  await tx.run("BEGIN", []);
  await withSavepoints(tx, work).catch(async (error) => {
    await tx.run("ROLLBACK", []);
    throw error;
  });
  await tx.run("COMMIT", []);
}

/** Adapts a library whose transactions begin nested ones in the way that its root object does. */
function nesting<Tx>(
  root: { transaction(work: (tx: Tx) => Promise<unknown>): Promise<unknown> },
  adapt: (tx: Tx) => qb.Database,
): Begin {
  return (work) => root.transaction((tx) => work(adapt(tx), nesting(tx as typeof root, adapt)));
}

const libraries: Record<string, (url: string, engine: Engine) => Promise<Library>> = {
  async driver(url) {
    const { db } = await support.connectDatabase(url);
    return { begin: (work) => byHand(db, work), outside: () => db, end: async () => {} };
  },

  async "driver's pool"(url, engine) {
    const borrow = <C extends { release(): void }>(
      connection: C,
      adapt: (c: C) => qb.Database,
      work: Work,
    ) => byHand(adapt(connection), work).finally(() => connection.release());
    if (engine === "mysql") {
      const pool = mysql.createPool(url);
      return {
        begin: async (work) => borrow(await pool.getConnection(), qb.fromMysql2, work),
        outside: () => qb.fromMysql2(pool),
        end: () => pool.end(),
      };
    }
    const pool = new pg.Pool({ connectionString: url });
    return {
      begin: async (work) => borrow(await pool.connect(), qb.fromPg, work),
      outside: () => qb.fromPg(pool),
      end: () => pool.end(),
    };
  },

  async "postgres.js"(url) {
    const sql = postgres(url, { onnotice() {} });
    const enter = (work: Work) => (tx: postgres.TransactionSql) =>
      work(qb.fromPostgresJs(tx), (inner): Promise<unknown> => tx.savepoint(enter(inner)));
    return {
      begin: (work) => sql.begin(enter(work)),
      outside: () => qb.fromPostgresJs(sql),
      end: () => sql.end(),
    };
  },

  async "postgres.js, nested with begin"(url) {
    const sql = postgres(url, { onnotice() {} });
    const enter = (work: Work) => (tx: postgres.TransactionSql) =>
      work(qb.fromPostgresJs(tx), (inner): Promise<unknown> => {
        // Version 4 added this way to nest.
        const { begin = tx.savepoint } = tx as { begin?: typeof tx.savepoint };
        return begin(enter(inner));
      });
    return {
      begin: (work) => sql.begin(enter(work)),
      outside: () => qb.fromPostgresJs(sql),
      end: () => sql.end(),
    };
  },

  async Knex(url, engine) {
    const db = knex({ client: engine === "mysql" ? "mysql2" : "pg", connection: url });
    return {
      begin: nesting<knex.Knex.Transaction>(db, (trx) => qb.fromKnex(trx, engine)),
      outside: () => qb.fromKnex(db, engine),
      end: () => db.destroy(),
    };
  },

  async Kysely(url, engine) {
    const dialect =
      engine === "mysql"
        ? new kysely.MysqlDialect({ pool: mysqlCallbacks.createPool(url) as never })
        : new kysely.PostgresDialect({ pool: new pg.Pool({ connectionString: url }) });
    const db = new kysely.Kysely<object>({ dialect, plugins: [new kysely.CamelCasePlugin()] });
    return {
      begin: (work) =>
        db
          .transaction()
          .execute((trx) => withSavepoints(qb.fromKysely(trx, engine, kysely.sql), work)),
      outside: () => qb.fromKysely(db, engine, kysely.sql),
      end: () => db.destroy(),
    };
  },

  async Drizzle(url, engine) {
    if (engine === "mysql") {
      const pool = mysql.createPool(url);
      const db = drizzleMysql(pool);
      type Tx = Parameters<Parameters<typeof db.transaction>[0]>[0];
      return {
        begin: nesting<Tx>(db, (tx) => qb.fromDrizzle(tx, engine, drizzleSql)),
        outside: () => qb.fromDrizzle(db, engine, drizzleSql),
        end: () => pool.end(),
      };
    }
    const pool = new pg.Pool({ connectionString: url });
    const db = drizzlePg(pool);
    type Tx = Parameters<Parameters<typeof db.transaction>[0]>[0];
    return {
      begin: nesting<Tx>(db, (tx) => qb.fromDrizzle(tx, engine, drizzleSql)),
      outside: () => qb.fromDrizzle(db, engine, drizzleSql),
      end: () => pool.end(),
    };
  },

  async "Drizzle on postgres.js"(url) {
    const client = postgres(url, { onnotice() {} });
    const db = drizzlePostgresJs(client);
    type Tx = Parameters<Parameters<typeof db.transaction>[0]>[0];
    return {
      begin: nesting<Tx>(db, (tx) => qb.fromDrizzle(tx, "postgres", drizzleSql)),
      outside: () => qb.fromDrizzle(db, "postgres", drizzleSql),
      end: () => client.end(),
    };
  },

  async "TypeORM EntityManager"(url, engine) {
    const db = await new DataSource({ type: engine, url }).initialize();
    return {
      begin: nesting<typeof db.manager>(db, (manager) => qb.fromTypeOrm(manager, engine)),
      outside: () => qb.fromTypeOrm(db.manager, engine),
      end: () => db.destroy(),
    };
  },

  async "TypeORM QueryRunner"(url, engine) {
    const db = await new DataSource({ type: engine, url }).initialize();
    const runner = db.createQueryRunner();
    return {
      begin: nesting(runner.manager, () => qb.fromTypeOrm(runner, engine)),
      outside: () => qb.fromTypeOrm(runner, engine),
      end: () => runner.release().then(() => db.destroy()),
    };
  },
};

/** Every Yup schema is asynchronous. */
const positive = yup.number().required().positive();

const wait = { waitMs: support.hang.timeoutMs };

const soldOut = () => Promise.reject(new Error("sold out"));
const select: Work = (tx) => tx.run("SELECT 1", []);
const failInDatabase: Work = (tx) => tx.run("INSERT INTO missing VALUES (1)", []);

/** Members of a Promise.all, each of which fails at another moment. */
const failingSiblings: Work[] = [
  soldOut,
  failInDatabase,
  (...tx) => select(...tx).then(() => failInDatabase(...tx)),
];

/**
 * Returns a function that waits for the calls that a rollback has overtaken. postgres.js 3 never
 * answers a statement that is queued behind its ROLLBACK, so there it waits for a later transaction.
 */
function callsEnded(name: string, begin: Begin) {
  return (calls: Promise<unknown>[]) =>
    name.includes("postgres.js") ? begin(select) : Promise.allSettled(calls);
}

function* librariesOf(engine: Engine) {
  for (const [name, open] of Object.entries(libraries)) {
    if (engine === "postgres" || !name.includes("postgres.js")) yield { name, open };
  }
}

for (const engine of ["postgres", "mysql"] as const) {
  test(`${engine} without a server`, support.needs(engine), async (t) => {
    const url = await support.createDatabase(engine);
    await support.migrate(url);
    const { sql } = await support.connectDatabase(url);
    const incoming = engine === "postgres" ? "queuebox.incoming" : "incoming";
    const { client } = support.connect("127.0.0.1:1");
    const queue = client.queue("orders", { schema: positive });
    const plain = client.queue<number>("orders");
    await sql("CREATE TABLE item (n int)");

    /** Counts and deletes the committed messages. */
    async function take(): Promise<number> {
      const rows = (await sql(`SELECT 1 FROM ${incoming}`)) as unknown[];
      await sql(`DELETE FROM ${incoming}`);
      return rows.length;
    }

    for (const { name, open } of librariesOf(engine)) {
      const { begin, outside, end } = await open(url.split("?")[0]!, engine);
      support.cleanups.push(end);

      const ended = callsEnded(name, begin);

      await t.test(
        `${name}: a transaction continues after a schema refuses a message`,
        async () => {
          await begin(async (tx) => {
            await tx.run("INSERT INTO item VALUES (1)", []);
            await qb.enqueueInTransaction(tx, queue, 1);
            await assert.rejects(qb.enqueueInTransaction(tx, queue, -1), { field: "payload" });
            await qb.enqueueInTransaction(tx, queue, 2);
          });
          await assert.rejects(qb.enqueueInDatabase(outside(), queue, -1), {
            code: "INVALID_ARGUMENT",
          });
          assert.equal(await take(), 2);
          assert.deepEqual(await sql("SELECT n FROM item"), [{ n: 1 }]);
          await sql("DELETE FROM item");
        },
      );

      for (const target of [plain, queue]) {
        const what = target === plain ? "a message" : "a validated message";
        await t.test(`${name}: ${what} shares the fate of its transaction`, async () => {
          for (const enqueue of [qb.enqueueInTransaction, qb.enqueueInDatabase]) {
            const calls: Promise<unknown>[] = [];
            const send: Work = (tx) => {
              const both = [1, 2].map((n) => enqueue(tx, target, n));
              calls.push(...both);
              return Promise.all(both);
            };
            const ways: Record<string, Work> = {
              alone: send,
              "beside a query": (...tx) => Promise.all([select(...tx), send(...tx)]),
              "in a nested transaction": (_, nest) => nest(send),
            };
            for (const [way, work] of Object.entries(ways)) {
              await begin(work);
              assert.equal(await take(), 2, `${way}, with a commit`);
              await assert.rejects(begin((...tx) => work(...tx).then(soldOut)));
              assert.equal(await take(), 0, `${way}, with a rollback`);
            }
            for (const sibling of failingSiblings) {
              const both: Work = (...tx) => Promise.all([send(...tx), sibling(...tx)]);
              await assert.rejects(begin(both));
              await ended(calls);
              assert.equal(await take(), 0, String(sibling));

              // The README lists this exception: MySQL cannot tie a statement to a savepoint.
              if (engine === "mysql" && target === queue) continue;
              await begin(async (tx, nest) => {
                await send(tx, nest);
                await assert.rejects(nest(both));
                await select(tx, nest);
              });
              await ended(calls);
              assert.equal(await take(), 2, `nested: ${String(sibling)}`);
            }
            await begin((_, nest) => nest((...tx) => send(...tx).then(soldOut)).catch(() => {}));
            assert.equal(await take(), 0, "in a nested transaction that is rolled back");
          }
        });
      }

      await t.test(
        `${name}: a slow schema does not put a message in the next transaction`,
        async () => {
          let answer!: (valid: boolean) => void;
          const answered = new Promise<boolean>((resolve) => (answer = resolve));
          const slow = client.queue("orders", { schema: positive.test(() => answered) });
          let call!: Promise<unknown>;
          const failed = begin((tx, nest) => {
            call = qb.enqueueInTransaction(tx, slow, 1);
            return Promise.all([call, select(tx, nest).then(soldOut)]);
          });
          await assert.rejects(failed, /sold out/);
          await begin(async (tx) => {
            await qb.enqueueInTransaction(tx, queue, 2);
            answer(true);
            await assert.rejects(call);
          });
          assert.equal(await take(), 1);
        },
      );

      await t.test(
        `${name}: a call that begins during or after a rollback stores nothing`,
        async () => {
          let old!: qb.Database;
          let late!: Promise<unknown>;
          const failed = begin((tx, nest) => {
            old = tx;
            late = select(tx, nest).then(() => qb.enqueueInTransaction(tx, queue, 1));
            return Promise.all([late, soldOut()]);
          });
          await assert.rejects(failed, /sold out/);
          await ended([late]);
          await assert.rejects(qb.enqueueInTransaction(old, queue, 1));
          await assert.rejects(qb.enqueueInDatabase(old, queue, 1));
          assert.equal(await take(), 0);
        },
      );

      await t.test(`${name}: outside a transaction, a message commits at once`, async () => {
        const target = outside().kind === "pool" ? queue : plain;
        await qb.enqueueInDatabase(outside(), target, 1);
        assert.equal(await take(), 1);
        await begin(select);
        await qb.enqueueInDatabase(outside(), target, 1);
        assert.equal(await take(), 1);
      });
    }
  });

  test(engine, support.needs(engine), async (t) => {
    const url = await support.createDatabase(engine);
    const address = await support.startServer(url);
    const { db: other, sql } = await support.connectDatabase(url);
    await sql("CREATE TABLE item (n int)");
    const insert = (tx: qb.Database) => tx.run("INSERT INTO item VALUES (1)", []);

    async function claimOne(options = {}) {
      const { queue } = support.connect(address, options);
      const sent = await queue.enqueue(1);
      const [job] = await queue.claim(wait);
      return { queue, sent, job: job! };
    }

    for (const { name, open } of librariesOf(engine)) {
      const { begin, outside, end } = await open(url.split("?")[0]!, engine);
      support.cleanups.push(end);

      await t.test(`${name}: only a commit delivers a message, with all its values`, async () => {
        const { client, queue: named } = support.connect(address);
        const queue = client.queue<Uint8Array>(named.name, { codec: bytes });
        const options = {
          idempotencyKey: "schlüssel 🔑",
          orderingKey: "k'? $1 :a \\",
          priority: -3,
          maxAttempts: 4,
          attributes: { 'a"': "é\\🔑?" },
          metadata: { m: "1" },
        };
        const times = { availableTime: new Date(1000), expireTime: new Date("2100-01-01") };
        const rolledBack = begin(async (tx) => {
          await qb.enqueueInTransaction(tx, queue, new Uint8Array([1]), options);
          throw new Error("sold out");
        });
        await assert.rejects(rolledBack, /sold out/);
        await begin(async (tx) => {
          const payload = new Uint8Array([0, 0xff, 0x5c, 0x27]);
          await qb.enqueueInTransaction(tx, queue, payload, { ...options, ...times });
          const next = { orderingKey: options.orderingKey };
          await qb.enqueueInTransaction(tx, queue, new Uint8Array(), next);
        });
        const [job] = await queue.claim(wait);
        assert.deepEqual({ ...job, ...options }, { ...job });
        assert.deepEqual([...job!.data], [0, 0xff, 0x5c, 0x27]);
        await job!.complete();
        assert.equal((await queue.claim(wait))[0]!.data.length, 0);
      });

      await t.test(`${name}: a commit completes the message`, async () => {
        const { sent, job } = await claimOne();
        await begin((tx) => qb.completeInTransaction(tx, job, { result: { a: "?" } }));
        assert.deepEqual(await sent.result(support.hang), { a: "?" });
      });

      for (const nested of [false, true]) {
        const where = nested ? "a nested transaction" : "a transaction";
        await t.test(`${name}: nothing commits after a lost claim in ${where}`, async () => {
          const { job } = await claimOne();
          let failure: unknown;
          // Only the database knows about a completion that has not committed.
          const completeTwice = async (tx: qb.Database) => {
            await qb.completeInTransaction(tx, job);
            await qb.completeInTransaction(tx, job).catch((error) => {
              throw (failure = error);
            });
          };
          await begin(async (tx, nest) => {
            await insert(tx);
            await (nested ? nest(completeTwice) : completeTwice(tx)).catch(() => {});
            await insert(tx).catch(() => {});
          }).catch(() => {});
          assert.equal((failure as { reason?: string })?.reason, "CLAIM_LOST");
          assert.deepEqual(await sql("SELECT n FROM item"), []);

          // The connection is usable again.
          await begin(insert);
          assert.deepEqual(await sql("SELECT n FROM item"), [{ n: 1 }]);
          await other.run("DELETE FROM item", []);
        });
      }

      await t.test(
        `${name}: nothing commits after a failed completion whose error is ignored`,
        async () => {
          for (const nested of [false, true]) {
            for (const fault of ["claim", "follow-up", "result"]) {
              const { queue, sent, job } = await claimOne();
              job.followUp(queue, 1, { idempotencyKey: "first" });
              if (fault === "follow-up") job.followUp(queue, 2, { orderingKey: "k".repeat(300) });
              let failure: Promise<unknown> | undefined;
              const work: Work = async (tx) => {
                await insert(tx);
                if (fault === "claim") await qb.completeInTransaction(tx, job);
                const result = fault === "result" ? 1n : 1;
                failure = qb.completeInTransaction(tx, job, { result }).catch((e: unknown) => e);
                await failure;
              };
              await begin((tx, nest) => (nested ? nest(work) : work(tx, nest))).catch(() => {});
              assert.ok((await failure) instanceof Error, fault);

              // The connection is usable again, and in no transaction.
              await qb.enqueueInDatabase(outside(), queue, 3, { idempotencyKey: "later" });
              await queue.state({ idempotencyKey: "later" });
              const rows = await sql("SELECT n FROM item");
              await other.run("DELETE FROM item", []);
              assert.deepEqual(rows, [], `${fault}, nested: ${nested}`);
              assert.equal((await sent.state()).state, "PROCESSING");
              await assert.rejects(queue.state({ idempotencyKey: "first" }), { code: "NOT_FOUND" });
            }
          }
        },
      );

      await t.test(
        `${name}: a lost claim in Promise.all leaves the connection usable`,
        async () => {
          for (const sibling of failingSiblings) {
            const { queue, job } = await claimOne();
            let call!: Promise<unknown>;
            const failed = begin(async (tx, nest) => {
              await qb.completeInTransaction(tx, job);
              call = qb.completeInTransaction(tx, job);
              await Promise.all([call, sibling(tx, nest)]);
            });
            await assert.rejects(failed);
            await callsEnded(name, begin)([call]);
            await queue.state(await qb.enqueueInDatabase(outside(), queue, 2));
          }
        },
      );

      await t.test(`${name}: all rows or none commit after a refused enqueue`, async () => {
        const { queue } = support.connect(address);
        let failure: unknown;
        await begin(async (tx) => {
          await insert(tx);
          const refused = qb.enqueueInTransaction(tx, queue, 1, { orderingKey: "k".repeat(300) });
          failure = await refused.catch((error: unknown) => error);
          await insert(tx).catch(() => {});
        }).catch(() => {});
        assert.equal((failure as { field?: string })?.field, "ordering_key");
        const rows = await sql("SELECT n FROM item");
        await other.run("DELETE FROM item", []);
        assert.deepEqual(rows, engine === "postgres" ? [] : [{ n: 1 }, { n: 1 }]);
      });

      await t.test(
        `${name}: a completion and its follow-ups share the transaction's fate`,
        async () => {
          const { queue, job } = await claimOne();
          const data = [1, 2, 3];
          for (const n of data) job.followUp(queue, n, { orderingKey: "k" });
          let pending: Promise<unknown> | undefined;
          const complete: Work = (tx) => (pending = qb.completeInTransaction(tx, job));
          const late: Work = (...tx) => (pending = select(...tx).then(() => complete(...tx)));
          for (const call of [complete, late]) {
            for (const sibling of failingSiblings) {
              await assert.rejects(begin((...tx) => Promise.all([call(...tx), sibling(...tx)])));
              await callsEnded(name, begin)([pending!]);
            }
          }

          // The claim is still held, and the connection can still write.
          await begin(complete);
          assert.equal(await job.complete(), "COMPLETED");
          for (const n of data) {
            const [next] = await queue.claim(wait);
            assert.equal(next!.data, n);
            await next!.complete();
          }
          assert.deepEqual(await queue.claim(), []);
        },
      );

      await t.test(`${name}: errors have a code and quote no values`, async () => {
        const { queue } = support.connect(address);
        const orderingKey = "secret".padEnd(300);
        const invalid = begin((tx) => qb.enqueueInTransaction(tx, queue, 1, { orderingKey }));
        await assert.rejects(invalid, { code: "INVALID_ARGUMENT", field: "ordering_key" });

        const missing = await claimOne({ sqlSchema: "missing" });
        const calls: Work[] = [
          (tx) => qb.enqueueInTransaction(tx, missing.queue, "secret", { orderingKey: "secret" }),
          (tx) => qb.completeInTransaction(tx, missing.job, { result: "secret" }),
        ];
        for (const call of calls) {
          const failed = begin(call);
          await assert.rejects(failed, engine === "mysql" ? { errno: 1305 } : { code: "3F000" });
          const text = await failed.then(String, (e) => inspect(e, { showHidden: true, depth: 9 }));
          assert.doesNotMatch(text, new RegExp(`secret|73 ?65 ?63 ?72|${missing.job.id}`));
        }
      });

      await t.test(`${name}: a call outside a transaction is refused`, async () => {
        const { queue } = support.connect(address);
        const call = async () => qb.enqueueInTransaction(outside(), queue, 1);
        await assert.rejects(call, { code: "INVALID_ARGUMENT", field: "db" });
      });
    }
  });
}

/**
 * Replaces the methods of tedious that need SQL Server. Every completion fails with a lost
 * claim. The result lists the INSERT statements that have committed.
 */
function simulateSqlServer(t: TestContext): string[] {
  type Session = tedious.Connection;
  type Done = (error?: Error) => void;
  const committed: string[] = [];
  const pending = new Map<Session, string[]>();
  const begin = (session: Session) => {
    pending.set(session, []);
    session.inTransaction = true;
  };
  const end = (session: Session, number: number) => {
    session.inTransaction = false;
    if (!pending.delete(session)) return Object.assign(new Error("no transaction"), { number });
  };
  const methods = {
    connect(this: Session, done?: Done) {
      Object.assign(this, { state: this.STATE.LOGGED_IN, closed: false });
      if (done) this.once("connect", done);
      setImmediate(() => this.emit("connect"));
    },
    close(this: Session) {
      setImmediate(() => this.emit("end"));
    },
    reset: (done: Done) => setImmediate(done),
    beginTransaction(this: Session, done: Done) {
      begin(this);
      setImmediate(done);
    },
    commitTransaction(this: Session, done: Done) {
      committed.push(...(pending.get(this) ?? []));
      setImmediate(done, end(this, 3902));
    },
    rollbackTransaction(this: Session, done: Done) {
      setImmediate(done, end(this, 3903));
    },
    execSql(this: Session, request: tedious.Request) {
      const sql = request.sqlTextOrProcedure!;
      const lost = sql.includes(".complete ")
        ? Object.assign(new tedious.RequestError("queuebox: claim_lost"), { number: 51001 })
        : undefined;
      if (/XACT_ABORT ON|ROLLBACK TRANSACTION$/.test(sql)) this.emit("rollbackTransaction");
      if (/ROLLBACK|XACT_ABORT ON/.test(sql)) end(this, 3903);
      if (sql.includes("BEGIN TRANSACTION")) begin(this);
      if (sql.startsWith("INSERT")) (pending.get(this) ?? committed).push(sql);
      setImmediate(() => {
        if (/^select/i.test(sql)) describeSession(request);
        if (lost) (this as EventEmitter).emit("errorMessage", lost);
        request.callback(lost, 0, []);
      });
    },
  };
  for (const [name, method] of Object.entries(methods)) {
    t.mock.method(tedious.Connection.prototype, name as "close", method as () => void);
  }
  return committed;
}

/** Answers the queries with which the libraries inspect a session. */
function describeSession(request: EventEmitter): void {
  const row = Object.entries({ level: 2, db_name: "app", schema_name: "dbo" }).map(
    ([colName, value]) => ({ value, metadata: { colName, type: tedious.TYPES.Variant } }),
  );
  request.emit(
    "columnMetadata",
    row.map((column) => column.metadata),
  );
  request.emit("row", row);
  request.emit("doneInProc", 1, false);
}

type Transact = (work: (tx: qb.Database) => Promise<unknown>) => Promise<unknown>;

const login = { user: "sa", password: "unused" };
const sqlServerLibraries: Record<string, (t: TestContext) => Promise<Transact>> = {
  async Knex(t) {
    const connection = { server: "127.0.0.1", database: "app", ...login };
    const db = knex({ client: "mssql", connection });
    t.after(() => db.destroy());
    return (work) => db.transaction((trx) => work(qb.fromKnex(trx, "sqlserver")));
  },

  async Kysely(t) {
    const connectionFactory = () => new tedious.Connection({ server: "127.0.0.1" });
    const dialect = new kysely.MssqlDialect({
      tarn: { ...tarn, options: { min: 0, max: 1 } },
      tedious: { ...tedious, connectionFactory } as never,
    });
    const db = new kysely.Kysely<object>({ dialect });
    t.after(() => db.destroy());
    return (work) =>
      db.transaction().execute((trx) => work(qb.fromKysely(trx, "sqlserver", kysely.sql)));
  },

  async TypeORM(t) {
    const db = new DataSource({ type: "mssql", host: "127.0.0.1" });
    await db.initialize();
    t.after(() => db.destroy());
    return (work) => db.transaction((manager) => work(qb.fromTypeOrm(manager, "sqlserver")));
  },
};

test("a lost claim on a simulated SQL Server", async (t) => {
  const { queue } = support.connect(await support.startServer());
  const insert = (tx: qb.Database) => tx.run("INSERT INTO item VALUES (1)", []);

  for (const [name, open] of Object.entries(sqlServerLibraries)) {
    await t.test(name, async (t) => {
      const committed = simulateSqlServer(t);
      const transact = await open(t);
      await queue.enqueue(1);
      const [job] = await queue.claim(wait);
      const complete = (tx: qb.Database) => qb.completeInTransaction(tx, job!);

      const propagated = transact(async (tx) => {
        await insert(tx);
        await complete(tx).finally(() => insert(tx).catch(() => {}));
      });
      await assert.rejects(propagated, { reason: "CLAIM_LOST" });
      assert.equal(committed.length, 0);

      // Kysely has no way to refuse a commit.
      if (name !== "Kysely") {
        const ignored = transact(async (tx) => {
          await complete(tx).catch(() => {});
          await insert(tx).catch(() => {});
        });
        await assert.rejects(ignored);
        assert.equal(committed.length, 0);
      }

      await transact(insert);
      assert.equal(committed.length, 1);
    });
  }
});
