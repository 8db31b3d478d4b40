-- Sets the lease of each listed claim to end lease_us microseconds from now (R1, R4). If lease_us
-- is 0, the claim's previous lease length is used, capped at max_us. The caller has locked the rows
-- in an earlier statement (S13). Changes no indexed column.
-- If max_attempt_us is positive, the lease is not extended beyond the claim time plus that
-- duration (R8).
-- Index: primary key.
UPDATE m
SET lease_end = CASE WHEN j.max_attempt_us = 0 OR e.wanted <= e.deadline OR e.wanted <= m.lease_end THEN e.wanted
        WHEN e.deadline > m.lease_end THEN e.deadline ELSE m.lease_end END,
    lease_us = l.lease_us
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]', token uniqueidentifier '$[2]',
    lease_us bigint '$[3]', max_us bigint '$[4]', max_attempt_us bigint '$[5]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
CROSS APPLY (SELECT CASE WHEN j.lease_us > 0 THEN j.lease_us
    WHEN j.max_us > 0 AND j.max_us < m.lease_us THEN j.max_us
    ELSE m.lease_us END AS lease_us) AS l
CROSS APPLY (SELECT DATEADD(microsecond, CAST(l.lease_us % 1000000 AS int),
        DATEADD(second, CAST(l.lease_us / 1000000 AS int), {{now}})) AS wanted,
    DATEADD(microsecond, CAST(j.max_attempt_us % 1000000 AS int),
        DATEADD(second, CAST(j.max_attempt_us / 1000000 AS int), m.claim_time)) AS deadline) AS e
WHERE m.queue_id = j.queue_id
  AND m.state = 1
  AND m.token = j.token
  AND m.lease_end > {{now}};
SELECT @@ROWCOUNT AS changed;
