-- Scans the message ids in (@after, @last] for the sweep. Returns three kinds of message:
--   0: its lease has expired, and no claim has requeued it yet (W7)
--   1: it has no live lease and can never be claimed again
--   2: its ready time or lease end is over a second too late because the clock was set back (D20)
-- Leaves no rows locked. Skips locked rows; the next sweep checks them.
-- Index: primary key.
SELECT p.id, p.queue_id, p.key_id, p.payload_bytes, p.ready_time, p.kind
FROM (
    SELECT m.id, m.queue_id, m.key_id, m.payload_bytes, m.ready_time,
        CASE WHEN {{terminal}} THEN 1
            WHEN m.stage = 0 AND m.ready_time > DATEADD(second, 1, @now) THEN 2
            WHEN m.state = 1 AND m.lease_end > DATEADD(millisecond, CAST(m.lease_us % 1000000 / 1000 AS int) + 1000,
                DATEADD(second, CAST(m.lease_us / 1000000 AS int), @now)) THEN 2
            WHEN m.state = 1 AND m.stage = 0 AND m.lease_end <= @now AND m.ready_time < m.lease_end THEN 0 END AS kind
    FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK)
    WHERE m.id > @after AND m.id <= @last AND m.state < 2
) AS p
WHERE p.kind IS NOT NULL
ORDER BY p.id
