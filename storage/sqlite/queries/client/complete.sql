-- Completes a claimed message in a client transaction (E12).
-- Indexes: primary keys.
WITH RECURSIVE params AS (
    SELECT ? AS message_id, ? AS claim_token, 1 AS action, NULL AS delay_ms, NULL AS error, NULL AS reason_code, CAST(? AS BLOB) AS result
),
{{settlement_mark}}
