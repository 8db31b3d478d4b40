-- Schedules a claimed message for redelivery in a client transaction (E12).
-- Indexes: primary keys.
WITH RECURSIVE params AS (
    SELECT ? AS message_id, ? AS claim_token, 2 AS action, CAST(? AS INTEGER) AS delay_ms, CAST(? AS TEXT) AS error, NULL AS reason_code, NULL AS result
),
{{settlement_mark}}
