-- Retries a claim in a client transaction (E12).
WITH params AS MATERIALIZED (
    SELECT CAST($1 AS text) AS message_id, CAST($2 AS text) AS claim_token, 2 AS action, CAST($3 AS bigint) AS delay_ms,
        CAST($4 AS text) AS error, CAST(NULL AS text) AS reason_code, CAST(NULL AS bytea) AS result
),
{{settlement_mark}}
