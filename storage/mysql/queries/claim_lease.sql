-- Leases the listed messages, each with its own token, lease length and worker id. The caller has
-- locked them with claim_lock.sql or claim_due.sql. The only indexed column that changes is the
-- stage of a delayed message.
-- The clock is read once, so that a lease ends exactly its length after the claim time (D11).
-- Index: primary key.
UPDATE (SELECT {{now}} AS now) AS clock
STRAIGHT_JOIN JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', token CHAR(32) PATH '$[1]', lease_us BIGINT PATH '$[2]',
    worker_id VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[3]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.state = 1, m.stage = 0, m.token = UNHEX(j.token), m.lease_end = clock.now + INTERVAL j.lease_us MICROSECOND,
    m.lease_us = j.lease_us, m.claim_time = clock.now, m.worker_id = j.worker_id, m.attempt = m.attempt + 1
WHERE m.queue_id = :queue_id AND m.stage < 2 AND m.state IN (0, 1)
