// The statements that call each engine's SQL interface. See docs/reference/sql.md.

import type { Dialect, SqlValue } from "./drivers.js";

type Statement = [sql: string, values: SqlValue[]];

/** The optional arguments of enqueue, by their SQL names. */
interface Options {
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
}

type Claim = [queue: string, messageId: string, claimToken: string];

interface Statements {
  enqueue(schema: string | undefined, queue: string, payload: Buffer, options: Options): Statement;
  /** For a lost claim, the statement returns no row or raises the error `claimLost`. */
  complete(schema: string | undefined, claim: Claim, result: Buffer | null): Statement;
  /** The property of a driver's error that holds the code, and the codes of the interface. */
  errors: { property: string; claimLost: string | number; invalid: string | number };
}

export const dialects: Record<Dialect, Statements> = {
  postgres: {
    enqueue: (schema = "queuebox", queue, payload, options) => [
      `SELECT "${schema}".enqueue(queue => $1::text, payload => $2::bytea,
        content_type => $3::text, attributes => $4::text::jsonb, metadata => $5::text::jsonb,
        idempotency_key => $6::text, ordering_key => $7::text, priority => $8::bigint,
        delay_ms => $9::bigint, available_time => $10::timestamptz, max_attempts => $11::bigint,
        expire_time => $12::timestamptz)`,
      [queue, payload, ...positional(options, (time) => time)],
    ],
    complete: (schema = "queuebox", claim, result) => [
      `SELECT outcome FROM "${schema}".complete($1::text, $2::text, $3::text, $4::bytea)`,
      [...claim, result],
    ],
    errors: { property: "code", claimLost: "QB001", invalid: "22023" },
  },

  mysql: {
    enqueue: (database, queue, payload, options) => [
      `CALL ${qualifier(database)}queuebox_enqueue(?, ?, ?, @queuebox_reference)`,
      [
        queue,
        payload,
        JSON.stringify({
          ...options,
          available_time: options.available_time?.getTime(),
          expire_time: options.expire_time?.getTime(),
        }),
      ],
    ],
    complete: (database, claim, result) => [
      `CALL ${qualifier(database)}queuebox_settle(?, 'complete', ?, ?, NULL, NULL, NULL, ?)`,
      [...claim, result],
    ],
    errors: { property: "errno", claimLost: 31001, invalid: 31002 },
  },

  // Drivers bind null as nvarchar, which SQL Server does not convert to varbinary implicitly. An
  // empty payload is bound as null too, because tedious would describe it as varbinary of length 0.
  sqlserver: {
    enqueue: (schema = "queuebox", queue, payload, options) => [
      `DECLARE @bytes varbinary(max) = COALESCE(CONVERT(varbinary(max), @p2), 0x);
      EXEC [${schema}].enqueue @queue = @p1, @payload = @bytes, @content_type = @p3,
        @attributes = @p4, @metadata = @p5, @idempotency_key = @p6, @ordering_key = @p7,
        @priority = @p8, @delay_ms = @p9, @available_time = @p10, @max_attempts = @p11,
        @expire_time = @p12`,
      [queue, payload.length > 0 ? payload : null, ...positional(options, Number)],
    ],
    complete: (schema = "queuebox", claim, result) => [
      `DECLARE @bytes varbinary(max) = CONVERT(varbinary(max), @p4);
      EXEC [${schema}].settle @queue = @p1, @action = N'complete', @message_id = @p2,
        @claim_token = @p3, @result = @bytes`,
      [...claim, result],
    ],
    errors: { property: "number", claimLost: 51001, invalid: 51002 },
  },
};

function positional(options: Options, encodeTime: (time: Date) => SqlValue): SqlValue[] {
  return [
    options.content_type,
    options.attributes && JSON.stringify(options.attributes),
    options.metadata && JSON.stringify(options.metadata),
    options.idempotency_key,
    options.ordering_key,
    options.priority,
    options.delay_ms,
    options.available_time && encodeTime(options.available_time),
    options.max_attempts,
    options.expire_time && encodeTime(options.expire_time),
  ].map((value) => value ?? null);
}

function qualifier(database: string | undefined): string {
  return database ? `\`${database}\`.` : "";
}
