-- Sets the lease of each listed claim to end lease_us microseconds from now (R1, R4). If lease_us
-- is 0, the claim's previous lease length is used, capped at max_us. The caller has locked the rows
-- in an earlier statement (S13). Changes no indexed column.
-- Index: primary key.
UPDATE m
SET lease_end = DATEADD(microsecond, CAST(l.lease_us % 1000000 AS int),
        DATEADD(second, CAST(l.lease_us / 1000000 AS int), {{now}})),
    lease_us = l.lease_us
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]', token uniqueidentifier '$[2]',
    lease_us bigint '$[3]', max_us bigint '$[4]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
CROSS APPLY (SELECT CASE WHEN j.lease_us > 0 THEN j.lease_us
    WHEN j.max_us > 0 AND j.max_us < m.lease_us THEN j.max_us
    ELSE m.lease_us END AS lease_us) AS l
WHERE m.queue_id = j.queue_id
  AND m.state = 1
  AND m.token = j.token
  AND m.lease_end > {{now}};
SELECT @@ROWCOUNT AS changed;
