-- Sets the lease of each listed claim to end lease_us microseconds from now (R1, R4). If lease_us
-- is 0, the claim's previous lease length is used, capped at max_us. The caller has locked the rows
-- in an earlier statement (S13). Changes no indexed column.
-- If max_attempt_us is positive, the lease is not extended beyond the claim time plus that
-- duration (R8).
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', id BIGINT PATH '$[1]', token CHAR(32) PATH '$[2]',
    lease_us BIGINT PATH '$[3]', max_us BIGINT PATH '$[4]', max_attempt_us BIGINT PATH '$[5]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.lease_end = LEAST({{now}} + INTERVAL (CASE WHEN j.lease_us > 0 THEN j.lease_us
        WHEN j.max_us > 0 THEN LEAST(m.lease_us, j.max_us) ELSE m.lease_us END) MICROSECOND,
        IF(j.max_attempt_us > 0, GREATEST(m.lease_end, m.claim_time + INTERVAL j.max_attempt_us MICROSECOND),
            CAST('9999-12-31' AS DATETIME(6)))),
    m.lease_us = CASE WHEN j.lease_us > 0 THEN j.lease_us
        WHEN j.max_us > 0 THEN LEAST(m.lease_us, j.max_us) ELSE m.lease_us END
WHERE m.queue_id = j.queue_id
  AND m.state = 1
  AND m.token = UNHEX(j.token)
  AND m.lease_end > {{now}}
