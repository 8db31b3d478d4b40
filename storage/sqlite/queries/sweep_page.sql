-- Scans the message ids in (:after, :last] for the sweep. Returns three kinds of message:
--   0: its lease has expired, and no claim has requeued it yet (W7)
--   1: it has no live lease and can never be claimed again
--   2: its ready time or lease end is over a second too late because the clock was set back (D20)
-- Index: primary key.
SELECT p.id, p.queue_id, p.key_id, p.payload_bytes, p.ready_time, p.kind
FROM (
    SELECT m.id, m.queue_id, m.key_id, m.payload_bytes, m.ready_time,
        CASE WHEN (m.state = 0 OR m.lease_end <= :now) AND {{terminal}} THEN 1
            WHEN m.stage = 0 AND m.ready_time > :now + 1000 THEN 2
            WHEN m.state = 1 AND m.lease_end > :now + m.lease + 1000 THEN 2
            WHEN m.state = 1 AND m.stage = 0 AND m.lease_end <= :now AND m.ready_time < m.lease_end THEN 0 END AS kind
    FROM message AS m
    WHERE m.id > :after AND m.id <= :last AND m.state < 2
) AS p
WHERE p.kind IS NOT NULL
ORDER BY p.id
