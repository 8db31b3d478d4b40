import pg from "pg";

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });

// Without listeners for idle and busy connections, a database restart ends the process.
pool.on("error", (error) => console.error(error.message));
pool.on("connect", (connection) => connection.on("error", () => {}));
