-- Scans the message ids in (@after, @last] for the sweep. Returns two kinds of message, as of @now:
--   - terminal = 1: the message has no active lease and can never be claimed again
--   - terminal = 0: the message is claimable because its lease has expired (W7)
-- Holds no row locks after it returns. Skips rows that other transactions have locked; the next
-- sweep checks them.
-- Index: primary key.
SELECT p.id, p.queue_id, p.key_id, p.payload_bytes, p.ready_time, p.terminal
FROM (
    SELECT m.id, m.queue_id, m.key_id, m.payload_bytes, m.ready_time, m.state, m.stage,
        CASE WHEN {{terminal}} THEN 1 ELSE 0 END AS terminal
    FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK)
    WHERE m.id > @after AND m.id <= @last
        AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= @now))
) AS p
WHERE p.terminal = 1 OR (p.state = 1 AND p.stage = 0)
ORDER BY p.id;
