-- Dead-letters a claimed message in a client transaction (E12).
-- Indexes: primary keys.
WITH RECURSIVE params AS (
    SELECT ? AS message_id, ? AS claim_token, 3 AS action, NULL AS delay_ms, CAST(? AS TEXT) AS reason_code, CAST(? AS TEXT) AS error, NULL AS result
),
{{settlement_mark}}
