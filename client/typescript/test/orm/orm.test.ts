// `make test-orm` copies this file and support.ts next to each set of library versions.

import assert from "node:assert/strict";
import { test } from "node:test";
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
import { DataSource } from "typeorm";
import * as support from "./support.js";

type Engine = "postgres" | "mysql";
type Work = (tx: qb.Transaction, nest: Begin) => Promise<unknown>;
type Begin = (work: Work) => Promise<unknown>;

interface Library {
  begin: Begin;
  /** Adapts something that is not a transaction. */
  outside(): qb.Transaction;
  end(): Promise<unknown>;
}

/** Nests with plain SQL, for libraries that have no nested transactions. */
function withSavepoints(tx: qb.Transaction, work: Work): Promise<unknown> {
  return work(tx, async (inner) => {
    await tx.run("SAVEPOINT nested", []);
    await withSavepoints(tx, inner).catch(async (error) => {
      await tx.run("ROLLBACK TO SAVEPOINT nested", []);
      throw error;
    });
  });
}

async function byHand(tx: qb.Transaction, work: Work): Promise<void> {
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
  adapt: (tx: Tx) => qb.Transaction,
): Begin {
  return (work) => root.transaction((tx) => work(adapt(tx), nesting(tx as typeof root, adapt)));
}

const libraries: Record<string, (url: string, engine: Engine) => Promise<Library>> = {
  async driver(url) {
    const { db } = await support.connectDatabase(url);
    return { begin: (work) => byHand(db, work), outside: () => db, end: async () => {} };
  },

  async "postgres.js"(url) {
    const sql = postgres(url, { onnotice() {} });
    const enter = (work: Work) => (tx: postgres.TransactionSql) =>
      work(qb.fromPostgresJs(tx), (inner): Promise<unknown> => tx.savepoint(enter(inner)));
    return {
      begin: (work) => sql.begin(enter(work)),
      // @ts-expect-error The pool is also a type error.
      outside: () => qb.fromPostgresJs(sql),
      end: () => sql.end(),
    };
  },

  async Knex(url, engine) {
    const db = knex({ client: engine === "mysql" ? "mysql2" : "pg", connection: url });
    return {
      begin: nesting<knex.Knex.Transaction>(db, (trx) => qb.fromKnex(trx, engine)),
      // @ts-expect-error The pool is also a type error.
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
      // @ts-expect-error The pool is also a type error.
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
        // @ts-expect-error The pool is also a type error.
        outside: () => qb.fromDrizzle(db, engine, drizzleSql),
        end: () => pool.end(),
      };
    }
    const pool = new pg.Pool({ connectionString: url });
    const db = drizzlePg(pool);
    type Tx = Parameters<Parameters<typeof db.transaction>[0]>[0];
    return {
      begin: nesting<Tx>(db, (tx) => qb.fromDrizzle(tx, engine, drizzleSql)),
      // @ts-expect-error The pool is also a type error.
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
      // @ts-expect-error The pool is also a type error.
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

const wait = { waitMs: support.hang.timeoutMs };

for (const engine of ["postgres", "mysql"] as const) {
  test(engine, support.needs(engine), async (t) => {
    const url = await support.createDatabase(engine);
    const address = await support.startServer(url);
    const { db: other, sql } = await support.connectDatabase(url);
    await sql("CREATE TABLE item (n int)");
    const insert = (tx: qb.Transaction) => tx.run("INSERT INTO item VALUES (1)", []);

    async function claimOne(options = {}) {
      const { queue } = support.connect(address, options);
      const sent = await queue.enqueue(1);
      const [job] = await queue.claim(wait);
      return { queue, sent, job: job! };
    }

    for (const [name, open] of Object.entries(libraries)) {
      if (engine === "mysql" && name.includes("postgres.js")) continue;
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
          const completeTwice = async (tx: qb.Transaction) => {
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

      await t.test(`${name}: no call outlives the rollback after a sibling fails`, async () => {
        const { queue, job } = await claimOne();
        const calls: Work[] = [
          (tx) => qb.enqueueInTransaction(tx, queue, 1, { idempotencyKey: "k" }),
          (tx) => qb.completeInTransaction(tx, job),
        ];
        const siblings: Work[] = [
          () => Promise.reject(new Error("sold out")),
          (tx) => tx.run("INSERT INTO missing VALUES (1)", []),
        ];
        for (const call of calls) {
          for (const sibling of siblings) {
            let pending: Promise<unknown> | undefined;
            await assert.rejects(
              begin((...tx) => Promise.all([(pending = call(...tx)), sibling(...tx)])),
            );
            await pending!.catch(() => {});
          }
        }
        await assert.rejects(queue.state({ idempotencyKey: "k" }), { code: "NOT_FOUND" });
        assert.equal(await job.release(), "RELEASED");
      });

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
