-- Corrects the ready times and lease ends of the listed messages after the clock was set back
-- (D20). A lease that ends too late is shortened to one full lease length from now, so it never
-- ends before its worker expects. The caller has locked the rows.
-- Index: primary key.
UPDATE m
SET ready_time = CASE WHEN m.stage = 0 AND m.ready_time > @now THEN @now ELSE m.ready_time END,
    lease_end = CASE WHEN m.lease_end > l.latest THEN l.latest ELSE m.lease_end END
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
CROSS APPLY (SELECT DATEADD(microsecond, CAST(m.lease_us % 1000000 AS int),
    DATEADD(second, CAST(m.lease_us / 1000000 AS int), {{now}})) AS latest) AS l
WHERE m.state < 2;
SELECT @@ROWCOUNT AS changed;
