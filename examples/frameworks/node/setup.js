import { pool } from "./pool.js";

await pool.query(`
  CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, item text NOT NULL);
  CREATE TABLE IF NOT EXISTS shipments (id serial PRIMARY KEY, order_id integer NOT NULL)`);
await pool.end();
