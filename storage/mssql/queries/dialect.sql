-- The SQL Server forms of the fragments that shared statements use. Package sqlengine describes
-- each one.

-- part: statement sql
-- Parameters are written @name. A batch that ends with a semicolon is otherwise complete. Other
-- statements get their query hints, which keep rows locked in list or index order. A write then
-- returns its row count, and a snapshot read restores the isolation level.
{{replace `([\s(]):(\w)` "$1@$2" $sql}}
{{- if not (matches `;$` $sql)}}
    {{- if matches `LOOP JOIN` $sql}}
OPTION (FORCE ORDER, MAXDOP 1)
    {{- else if matches `READPAST` $sql}}
OPTION (MAXDOP 1)
    {{- end}}
    {{- if matches `^(INSERT|UPDATE|DELETE) ` $sql}};
SELECT @@ROWCOUNT AS changed;
    {{- else if matches `LEVEL SNAPSHOT` $sql}};
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    {{- end}}
{{- end}}

-- part: list columns
OPENJSON(:list) WITH ({{range $i, $c := fields $columns}}{{if $i}}, {{end -}}
    {{index $c 0}} {{list_type (index $c 1)}} '$[{{$i}}]'{{end}}) AS j

-- part: list_type type
-- OPENJSON decodes base64 into a varbinary(max) column.
{{pick $type
    "int" "int"
    "bigint" "bigint"
    "float" "float"
    "time" "datetime2(6)"
    "token" "uniqueidentifier"
    "name" "varbinary(max)"
    "text" "nvarchar(255)"
    "long_text" "nvarchar(2000)"
    "json_text" "nvarchar(max)"
    "hex" "nvarchar(max)"
    "base64" "varbinary(max)"}}

-- part: as_token value
{{$value}}

-- part: as_name value
-- A varbinary(max) value cannot be used in an index seek.
CAST({{$value}} AS varbinary(256))

-- part: as_text value
CAST({{$value}} AS nvarchar(2000)) COLLATE Latin1_General_100_BIN2

-- part: as_hash value
CAST({{$value}} AS binary(32))

-- part: from_base64 value
{{$value}}

-- part: from_hex value
CONVERT(varbinary(max), {{$value}}, 2)

-- part: join
INNER LOOP JOIN

-- part: left_join
LEFT OUTER LOOP JOIN

-- part: scan index access
WITH ({{with hints $access}}{{.}}, {{end}}INDEX ({{index_name $index}})){{snapshot_note $access}}

-- part: seek index access
-- LOOP JOIN alone may still scan a nearly empty table, and then waits for locks on unrelated rows.
-- Two locks on a row conflict only if they are taken through the same index.
--
-- The filtered index is left to the optimizer, which may fail to match the filter in a correlated
-- subquery and would then reject the hint with error 8622. Such a read must be dirty, so that a scan
-- does not wait.
{{if eq $index "message_head"}}{{hint $access}}
{{- else}}WITH ({{with hints $access}}{{.}}, {{end}}FORCESEEK, INDEX ({{index_name $index}})){{snapshot_note $access}}{{end}}

-- part: hint access
{{with hints $access}}WITH ({{.}}){{end}}{{snapshot_note $access}}

-- part: snapshot_note access
-- Any hint would override snapshot_read, so a comment shows the lint that the mode was chosen.
{{if eq $access "snapshot" "no_wait"}} /* snapshot */{{end}}

-- part: hints access
-- READCOMMITTEDLOCK makes a read behave the same with and without READ_COMMITTED_SNAPSHOT.
-- Microsoft's manual does not allow ROWLOCK beside it, but no index permits page locks anyway.
{{pick $access
    "snapshot" ""
    "no_wait" "NOWAIT"
    "dirty" "NOLOCK"
    "skip" "READPAST, READCOMMITTEDLOCK"
    "wait" "READCOMMITTEDLOCK"
    "lock" "UPDLOCK, ROWLOCK"
    "try_lock" "UPDLOCK, READPAST, ROWLOCK"
    "lock_nowait" "UPDLOCK, ROWLOCK, NOWAIT"
    "held" "ROWLOCK"
    "write" "ROWLOCK"}}

-- part: index_name index
{{if matches `_pk$` $index}}{{pick $index
    "batch_pk" "batch_name"
    "claim_call_pk" "claim_call_id"
    "claim_slot_pk" "claim_slot_number"
    "completed_pk" "completed_id"
    "dead_pk" "dead_id"
    "idempotency_key_pk" "idempotency_key_name"
    "incoming_pk" "incoming_id"
    "marked_pk" "marked_seq"
    "message_pk" "message_id"
    "ordering_key_pk" "ordering_key_key"
    "queue_pk" "queue_key"
    "shared_record_pk" "shared_record_name"
    "settlement_pk" "settlement_key"}}{{else if eq $index "message_due"}}message_ready{{else}}{{$index}}{{end}}

-- part: snapshot_read
-- Switches to SNAPSHOT isolation if the database allows it and no transaction is open. A database
-- that does not allow it has READ_COMMITTED_SNAPSHOT, because Open requires one of the two.
IF @@TRANCOUNT = 0 AND EXISTS (SELECT 1 FROM sys.databases AS b WHERE b.name = DB_NAME() AND b.snapshot_isolation_state = 1)
    SET TRANSACTION ISOLATION LEVEL SNAPSHOT;

-- part: for_update access tables

-- part: top n
TOP ({{$n}})

-- part: limit n

-- part: row_after n
OFFSET {{$n}} ROWS FETCH NEXT 1 ROWS ONLY

-- part: delete_batch table index key
DELETE TOP (:limit) t FROM queuebox.{{$table}} AS t {{seek $index "write"}} WHERE t.queue_id = :queue_id

-- part: plus time us
-- DATEADD takes an int, so the duration is split into seconds and microseconds.
DATEADD(microsecond, CAST({{$us}} % 1000000 AS int), DATEADD(second, CAST({{$us}} / 1000000 AS int), {{$time}}))

-- part: minus time us
DATEADD(microsecond, -CAST({{$us}} % 1000000 AS int), DATEADD(second, -CAST({{$us}} / 1000000 AS int), {{$time}}))

-- part: plus_seconds time n
DATEADD(second, {{$n}}, {{$time}})

-- part: elapsed start end
DATEDIFF_BIG(microsecond, {{$start}}, {{$end}})

-- part: id_of position
{{$position}} / 2

-- part: if_null
-- COALESCE runs a subquery twice, and returns NULL if its row has gone in between.
ISNULL

-- part: bigint value
CAST({{$value}} AS bigint)

-- part: byte_length value
DATALENGTH({{$value}})

-- part: has_bit mask bit
{{$mask}} & POWER(2, {{$bit}}) <> 0

-- part: contains value part
-- CHARINDEX uses the column's binary collation.
CHARINDEX({{$part}}, {{$value}}) > 0

-- part: backslash
NCHAR(92)

-- part: no_name
0x

-- part: one_byte_name hex
0x{{$hex}}

-- part: null_bytes
CAST(NULL AS varbinary(max))

-- part: random_token
NEWID()

-- part: append_attempt failure end error
-- The attempt history of message m with its current attempt appended (S16). The arguments are SQL
-- expressions for the failure, the end time and the error text. If there are already 10 entries,
-- the oldest is removed. column.DecodeAttempts describes the format.
-- JSON_MODIFY cannot remove an element, so STUFF cuts it and its comma from the text. The _SC
-- collation makes SUBSTRING count a surrogate pair as one character. The error must not have a
-- COLLATE clause of its own.
JSON_MODIFY(CASE WHEN JSON_QUERY(m.attempt_history, '$[9]') IS NULL THEN COALESCE(m.attempt_history, N'[]')
        ELSE STUFF(m.attempt_history, 2, LEN(JSON_QUERY(m.attempt_history, '$[0]')) + 1, N'') END,
    'append $', JSON_QUERY(CONCAT(N'[', m.attempt, N',', {{$failure}},
        N',', DATEDIFF_BIG(microsecond, CAST('1970-01-01' AS datetime2(6)), m.claim_time),
        N',', DATEDIFF_BIG(microsecond, CAST('1970-01-01' AS datetime2(6)), {{$end}}),
        N',"', STRING_ESCAPE(m.worker_id, 'json'),
        N'","', STRING_ESCAPE(SUBSTRING(CAST({{$error}} AS nvarchar(2000)) COLLATE Latin1_General_100_CI_AS_SC, 1, 256), 'json'), N'"]')))
