-- Counts up to $3 live messages of queue $1 by state, starting after position $2. A message with a
-- settlement mark is counted as if the mark had been applied. An expired message is not counted as
-- ready (E7). Takes no locks.
-- Index: message_pkey.
WITH c AS MATERIALIZED (SELECT clock_timestamp() AS now)
SELECT c.now, live.*
FROM c CROSS JOIN LATERAL (
    SELECT count(*) AS n, coalesce(max(s.position), 0) AS last,
        count(*) FILTER (WHERE s.pending AND s.stage <> 2 AND s.ready_time <= c.now) AS ready,
        count(*) FILTER (WHERE s.pending AND s.stage <> 2 AND s.ready_time > c.now) AS delayed,
        count(*) FILTER (WHERE s.pending AND s.stage = 2) AS blocked,
        count(*) FILTER (WHERE s.state = 1 AND s.lease_end > c.now) AS leased,
        count(*) FILTER (WHERE s.state = 1 AND s.lease_end <= c.now) AS expired,
        count(*) FILTER (WHERE s.state = 3 AND s.outcome = 1) AS completed,
        count(*) FILTER (WHERE s.state = 3 AND s.outcome = 3) AS dead,
        min(s.ready_time) FILTER (WHERE s.pending AND s.stage <> 2 AND s.ready_time <= c.now) AS oldest,
        min(s.claim_time) FILTER (WHERE s.state = 1 AND s.lease_end > c.now) AS oldest_claim
    FROM (
        SELECT m.position, m.stage, m.state, m.outcome, m.lease_end, m.claim_time,
            CASE WHEN m.state = 3 AND m.outcome = 2 THEN m.settle_time + m.mark_delay_us * interval '1 microsecond'
                ELSE m.ready_time END AS ready_time,
            (m.state = 0 AND (m.expire_time IS NULL OR m.expire_time > c.now)) OR (m.state = 3 AND m.outcome IN (2, 4)) AS pending
        FROM queuebox.message m
        WHERE m.queue_id = $1::bigint AND m.position > $2::bigint
        ORDER BY m.position LIMIT $3::bigint
    ) s
) live
