-- The statements of GetTransactionSql, which use the SQL interface in the migration (E12). Each
-- placeholder appears once, in order. They must work with an application's own SQLite library.

-- name: client/enqueue
-- Enqueues a message in a client transaction.
INSERT INTO incoming (queue, payload, content_type, attributes, idempotency_key, ordering_key, priority, delay_ms,
    available_time, max_attempts, expire_time)
VALUES ({{client_name}}, ?, CAST(? AS TEXT), ?, CAST(? AS TEXT), CAST(? AS TEXT), ?, ?, ?, ?, ?)

-- name: client/complete
-- Completes a claim. Returns no row if the claim is lost.
INSERT INTO queuebox_mark (action, queue, message_id, claim_token, result)
VALUES ({{action.complete}}, {{client_name}}, ?, ?, ?)
{{returning_outcome}}

-- name: client/retry
-- Retries a claim. Returns no row if the claim is lost.
INSERT INTO queuebox_mark (action, queue, message_id, claim_token, delay_ms, error)
VALUES ({{action.retry}}, {{client_name}}, ?, ?, ?, ?)
{{returning_outcome}}

-- name: client/dead_letter
-- Dead-letters a claim. Returns no row if the claim is lost.
INSERT INTO queuebox_mark (action, queue, message_id, claim_token, reason_code, error)
VALUES ({{action.dead_letter}}, {{client_name}}, ?, ?, ?, ?)
{{returning_outcome}}

-- name: client/outcome
-- Returns how a claim was settled. Returns no row if the id or the token is malformed.
-- Indexes: primary keys.
WITH claim AS (SELECT ? AS message_id, ? AS token)
SELECT outcome, dead_reason, settle_time, available_time
FROM queuebox_outcome
WHERE queue = {{client_name}}
  AND token_prefix = (
    SELECT substr(token, 1, 26) FROM claim
    WHERE length(message_id) = 45 AND length(token) = 33 AND message_id GLOB 'm*' AND message_id || token NOT GLOB '*[^0-9a-hjkmnp-tv-z]*')
  AND id = (
    SELECT sum((instr('0123456789abcdefghjkmnpqrstvwxyz', substr(message_id, 25 - value, 1)) - 1) << 5 * value) / 2
    FROM claim, json_each('[0,1,2,3,4,5,6,7,8,9,10,11]'))
LIMIT 1

-- part: returning_outcome
RETURNING {{marked_column "outcome"}}, {{marked_column "dead_reason"}},
    {{marked_column "settle_time"}}, {{marked_column "available_time"}}

-- part: marked_column name
-- Reads one column of the outcome that the view's trigger has just recorded. The transaction holds
-- the write lock, so the newest row of the marked table is its own.
(SELECT o.{{$name}} FROM queuebox_outcome AS o
    WHERE o.id = (SELECT k.id FROM marked AS k ORDER BY k.seq DESC LIMIT 1) AND o.token_prefix = substr(claim_token, 1, 26)) AS {{$name}}

-- part: client_name
CAST(x'71' /* queue */ AS TEXT)
