// The statements that call each engine's SQL interface. See docs/reference/sql.md.

/** `mysql` includes MariaDB. */
export type Dialect = "postgres" | "mysql" | "sqlserver";

export type SqlValue = string | number | Buffer | null;

export type Statement = [sql: string, values: SqlValue[]];

export type Rows = readonly unknown[];

/**
 * A transaction, connection or pool. Use an adapter such as `fromPg`, or implement this for another
 * library.
 */
export interface Database {
  readonly dialect: Dialect;
  /** What `run` uses. The default is `connection`, which may or may not be in a transaction. */
  readonly kind?: "transaction" | "connection" | "pool";
  /**
   * Runs a statement, and resolves to the rows of its first result set, if any.
   * The placeholders are `$1` on PostgreSQL, `?` on MySQL and `@p1` on SQL Server. An error or one
   * of its causes must carry the database's code: the SQLSTATE in `code` on PostgreSQL, `errno` on
   * MySQL and `number` on SQL Server.
   */
  run(sql: string, values: SqlValue[]): Promise<Rows>;
  /**
   * Keeps the transaction from committing after a failed completion. By default, SQL statements
   * roll it back and begin another. Set this only if that would confuse the library.
   */
  readonly rollback?: () => Promise<unknown>;
  /** @internal Makes the library's commit fail, in addition to those statements. */
  readonly refuseCommit?: () => void;
}

/** The optional arguments of enqueue, by their SQL names. */
export interface Options {
  content_type: string;
  attributes?: Record<string, string>;
  metadata?: Record<string, string>;
  idempotency_key: string;
  ordering_key?: string;
  priority?: number;
  delay_ms?: number;
  available_time?: Date;
  max_attempts?: number;
  expire_time?: Date;
  group_key?: string;
  batch_key?: string;
  batch_queue?: string;
  after_batch?: string;
  require_success?: boolean;
  replace_pending?: boolean;
  max_delay_ms?: number;
  group_inherited?: boolean;
  batch_inherited?: boolean;
}

type Claim = [queue: string, messageId: string, claimToken: string];

/** The arguments of one enqueue. */
export interface Row {
  queue: string;
  payload: Buffer;
  options: Options;
}

export interface Target {
  /** Where the routines are. */
  schema: string | undefined;
  /** Whether an enqueue fails outside a transaction. PostgreSQL uses a mark instead. */
  guarded?: boolean;
  /** Whether a completion that fails replaces the transaction, as `abort` does. */
  restart?: boolean;
}

interface Statements {
  enqueue(target: Target, row: Row): Statement;
  /** One statement writes the follow-ups and the completion, so no COMMIT can come between them. */
  complete(target: Target, claim: Claim, result: Buffer | null, followUps: Row[]): Statement;
  /**
   * Undoes the whole transaction, including the writes before any savepoint. It leaves another
   * open, or the caller's next statements would commit one by one and its rollback could fail.
   * Except on SQL Server, that transaction cannot write.
   */
  abort: string[];
  /** The property of a driver's error that holds the code, and the codes of the interface. */
  errors: { property: string } & Record<ErrorKind, string | number>;
}

export type ErrorKind = "claimLost" | "invalid" | "missing" | "noTransaction";

export const dialects: Record<Dialect, Statements> = {
  postgres: {
    enqueue(target, row) {
      const values: SqlValue[] = [];
      const call = postgresEnqueue(target, row, values);
      return [`SELECT ${call}`, values];
    },
    complete(target, claim, result, followUps) {
      const values: SqlValue[] = [...claim, result];
      const calls = followUps.map((row, i) => `${postgresEnqueue(target, row, values)} AS f${i}`);
      const sql = `SELECT ${["outcome", ...calls].join(", ")}
        FROM "${target.schema ?? "queuebox"}".complete($1::text, $2::text, $3::text, $4::bytea)`;
      return [sql, values];
    },
    abort: ["ROLLBACK AND CHAIN", "SELECT 'completeInTransaction failed'::integer"],
    errors: {
      property: "code",
      claimLost: "QB001",
      invalid: "22023",
      missing: "3F000",
      noTransaction: "25P01",
    },
  },

  mysql: {
    enqueue: mysqlEnqueue,
    complete: ({ schema, restart }, claim, result, followUps) => [
      `CALL ${qualifier(schema)}queuebox_complete_in_transaction(?, ?, ?, ?, ?, ?)`,
      [...claim, result, concat(followUps.flatMap(mysqlFollowUp)), restart ? 1 : 0],
    ],
    abort: ["ROLLBACK", "START TRANSACTION READ ONLY"],
    errors: {
      property: "errno",
      claimLost: 31001,
      invalid: 31002,
      missing: 1305,
      noTransaction: 31003,
    },
  },

  // Drivers bind null as nvarchar, which SQL Server does not convert to varbinary implicitly. An
  // empty payload is bound as null too, because tedious would describe it as varbinary of length 0.
  sqlserver: {
    enqueue: sqlServerEnqueue,
    complete: sqlServerComplete,
    // One batch keeps the transaction count unchanged, which sp_executesql requires.
    abort: ["IF @@TRANCOUNT > 0 BEGIN ROLLBACK TRANSACTION; BEGIN TRANSACTION; END"],
    errors: {
      property: "number",
      claimLost: 51001,
      invalid: 51002,
      missing: 2812,
      noTransaction: 51003,
    },
  },
};

/**
 * Returns a call of enqueue, and appends its arguments to `values`. JSON is bound as text, and times
 * as numbers, because libraries convert those types differently.
 */
function postgresEnqueue({ schema = "queuebox" }: Target, row: Row, values: SqlValue[]): string {
  const offset = values.length;
  const p = (n: number) => `$${offset + n}`;
  values.push(row.queue, row.payload, ...positional(row.options), postgresOptions(row.options));
  return `"${schema}".enqueue(queue => ${p(1)}::text, payload => ${p(2)}::bytea,
    content_type => ${p(3)}::text, attributes => ${p(4)}::text::jsonb,
    metadata => ${p(5)}::text::jsonb, idempotency_key => ${p(6)}::text,
    ordering_key => ${p(7)}::text, priority => ${p(8)}::bigint, delay_ms => ${p(9)}::bigint,
    available_time => timestamptz 'epoch' + ${p(10)}::bigint * interval '1 millisecond',
    max_attempts => ${p(11)}::bigint,
    expire_time => timestamptz 'epoch' + ${p(12)}::bigint * interval '1 millisecond',
    group_key => ${p(13)}::text, options => ${p(14)}::text::jsonb)`;
}

const marks = "pg_catalog.current_setting('queuebox.calls', true)";

/** Adds a call's mark to a setting, until the transaction ends or its savepoint rolls back. */
export function postgresMark(mark: string): Statement {
  const added = `pg_catalog.concat(${marks}, $1::text)`;
  return [`SELECT pg_catalog.set_config('queuebox.calls', ${added}, true) IS NULL`, [mark]];
}

/** Makes a SELECT remove the mark. Without the mark, it has no effect and returns no row. */
export function postgresIfMarked(mark: string, [select, values]: Statement): Statement {
  const parameter = `$${values.length + 1}::text`;
  const removed = `pg_catalog.replace(${marks}, ${parameter}, '')`;
  const sql = `SELECT pg_catalog.set_config('queuebox.calls', ${removed}, true) IS NULL,
    ${select.slice("SELECT ".length)}
    WHERE pg_catalog.strpos(${marks}, ${parameter}) > 0`;
  return [sql, [...values, mark]];
}

/** MySQL has no local settings, but these counters show that a transaction or savepoint ended. */
export const mysqlTransactionCounters: Statement = [
  `SHOW SESSION STATUS
    WHERE Variable_name IN ('Com_begin', 'Com_commit', 'Com_rollback', 'Com_rollback_to_savepoint')`,
  [],
];

function mysqlEnqueue({ schema, guarded }: Target, { queue, payload, options }: Row): Statement {
  const text = JSON.stringify({ ...plain(options), require_transaction: guarded || undefined });
  return [
    `CALL ${qualifier(schema)}queuebox_enqueue(?, ?, ?, @queuebox_reference)`,
    [queue, payload, text],
  ];
}

function mysqlFollowUp({ queue, payload, options }: Row): Buffer[] {
  const fields = [Buffer.from(queue), payload, Buffer.from(JSON.stringify(plain(options)))];
  const lengths = Buffer.alloc(4 * fields.length);
  fields.forEach((field, i) => lengths.writeUInt32BE(field.length, 4 * i));
  return [lengths, ...fields];
}

function concat(parts: Buffer[]): Buffer | null {
  const joined = Buffer.concat(parts);
  return joined.length > 0 ? joined : null;
}

/** Converts the times to Unix milliseconds. */
function plain(options: Options): object {
  return {
    ...options,
    available_time: options.available_time?.getTime(),
    expire_time: options.expire_time?.getTime(),
  };
}

const sqlServerGuard = "IF @@TRANCOUNT = 0 THROW 51003, N'queuebox: no_transaction', 1;";

function sqlServerEnqueue({ schema = "queuebox", guarded }: Target, row: Row): Statement {
  const { queue, payload, options } = row;
  return [
    `${guarded ? sqlServerGuard : ""}
    DECLARE @bytes varbinary(max) = COALESCE(CONVERT(varbinary(max), @p2), 0x);
    EXEC [${schema}].enqueue @queue = @p1, @payload = @bytes, @content_type = @p3,
      @attributes = @p4, @metadata = @p5, @idempotency_key = @p6, @ordering_key = @p7,
      @priority = @p8, @delay_ms = @p9, @available_time = @p10, @max_attempts = @p11,
      @expire_time = @p12, @group_key = @p13, @batch_key = @p14, @batch_queue = @p15,
      @after_batch = @p16, @require_success = @p17, @replace_pending = @p18,
      @max_delay_ms = @p19, @group_inherited = @p20, @batch_inherited = @p21`,
    [
      queue,
      payload.length > 0 ? payload : null,
      ...positional(options),
      options.batch_key ?? null,
      options.batch_queue ?? null,
      options.after_batch ?? null,
      options.require_success ? 1 : 0,
      options.replace_pending ? 1 : 0,
      options.max_delay_ms ?? null,
      options.group_inherited ? 1 : 0,
      options.batch_inherited ? 1 : 0,
    ],
  ];
}

/** The types of the arguments of enqueue, other than the payload. */
const sqlServerTypes: Record<"queue" | keyof Options, string> = {
  queue: "nvarchar(max)",
  content_type: "nvarchar(max)",
  attributes: "nvarchar(max)",
  metadata: "nvarchar(max)",
  idempotency_key: "nvarchar(max)",
  ordering_key: "nvarchar(max)",
  priority: "bigint",
  delay_ms: "bigint",
  available_time: "bigint",
  max_attempts: "bigint",
  expire_time: "bigint",
  group_key: "nvarchar(max)",
  batch_key: "nvarchar(max)",
  batch_queue: "nvarchar(max)",
  after_batch: "nvarchar(max)",
  require_success: "bit",
  replace_pending: "bit",
  max_delay_ms: "bigint",
  group_inherited: "bit",
  batch_inherited: "bit",
};

/**
 * A request has at most 2,100 parameters, so the follow-ups are one JSON array, which points into
 * one value that holds all the payloads. Without a restart, XACT_ABORT makes THROW roll back. A
 * cancellation or timeout skips CATCH, so the completion is last and never lacks a follow-up.
 */
function sqlServerComplete(
  { schema = "queuebox", restart }: Target,
  claim: Claim,
  result: Buffer | null,
  followUps: Row[],
): Statement {
  let end = 1;
  const elements = followUps.map(({ queue, payload, options }, ordinal) => {
    const start = end;
    end += payload.length;
    return {
      ...plain(options),
      attributes: JSON.stringify(options.attributes),
      metadata: JSON.stringify(options.metadata),
      queue,
      ordinal,
      start,
      size: payload.length,
    };
  });

  const each = (format: (name: string, type: string) => string) =>
    Object.entries(sqlServerTypes)
      .map(([name, type]) => format(name, type))
      .join(", ");
  const sql = `${sqlServerGuard}
    SET XACT_ABORT ${restart ? "OFF" : "ON"};
    DECLARE @result_bytes varbinary(max) = CONVERT(varbinary(max), @p4);
    DECLARE @payloads varbinary(max) = CONVERT(varbinary(max), @p5);
    DECLARE @bytes varbinary(max), @start bigint, @size bigint;
    DECLARE ${each((name, type) => `@${name} ${type}`)};
    DECLARE @follow_ups CURSOR;
    BEGIN TRY
      SET @follow_ups = CURSOR FORWARD_ONLY STATIC READ_ONLY FOR
        SELECT [start], [size], ${each((name) => `[${name}]`)}
        FROM OPENJSON(@p6) WITH ([ordinal] int, [start] bigint, [size] bigint,
          ${each((name, type) => `[${name}] ${type}`)})
        ORDER BY [ordinal];
      OPEN @follow_ups;
      WHILE 1 = 1
      BEGIN
        FETCH NEXT FROM @follow_ups INTO @start, @size, ${each((name) => `@${name}`)};
        IF @@FETCH_STATUS <> 0 BREAK;
        SET @bytes = COALESCE(SUBSTRING(@payloads, @start, @size), 0x);
        EXEC [${schema}].enqueue @payload = @bytes, ${each((name) => `@${name} = @${name}`)};
      END;
      EXEC [${schema}].complete @queue = @p1, @message_id = @p2, @claim_token = @p3,
        @result = @result_bytes;
    END TRY
    BEGIN CATCH
      ${restart ? "IF @@TRANCOUNT > 0 ROLLBACK TRANSACTION; BEGIN TRANSACTION;" : ""}
      THROW;
    END CATCH`;

  const payloads = concat(followUps.map(({ payload }) => payload));
  return [sql, [...claim, result, payloads, JSON.stringify(elements)]];
}

function positional(options: Options): SqlValue[] {
  return [
    options.content_type,
    options.attributes && JSON.stringify(options.attributes),
    options.metadata && JSON.stringify(options.metadata),
    options.idempotency_key,
    options.ordering_key,
    options.priority,
    options.delay_ms,
    options.available_time?.getTime(),
    options.max_attempts,
    options.expire_time?.getTime(),
    options.group_key,
  ].map((value) => value ?? null);
}

function postgresOptions(options: Options): string | null {
  const text = JSON.stringify(options, [
    "batch_key",
    "batch_queue",
    "after_batch",
    "require_success",
    "replace_pending",
    "max_delay_ms",
    "group_inherited",
    "batch_inherited",
  ]);
  return text === "{}" ? null : text;
}

function qualifier(database: string | undefined): string {
  return database ? `\`${database}\`.` : "";
}
