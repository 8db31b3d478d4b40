-- Aggregates the output of count_rows.sql (alias s) into queue statistics. A message that a client
-- transaction has settled is counted as if a replica had already applied the outcome (E12). An
-- expired message does not count as ready (E7).
COUNT(CASE WHEN s.pending = 1 AND s.stage <> 2 AND s.ready_time <= @now THEN 1 END) AS ready,
    COUNT(CASE WHEN s.pending = 1 AND s.stage <> 2 AND s.ready_time > @now THEN 1 END) AS delayed_count,
    COUNT(CASE WHEN s.pending = 1 AND s.stage = 2 THEN 1 END) AS blocked,
    COUNT(CASE WHEN s.state = 1 AND s.lease_end > @now THEN 1 END) AS leased,
    COUNT(CASE WHEN s.state = 1 AND s.lease_end <= @now THEN 1 END) AS lease_expired,
    COUNT(CASE WHEN s.state = 3 AND s.outcome = 1 THEN 1 END) AS completed,
    COUNT(CASE WHEN s.state = 3 AND s.outcome = 3 THEN 1 END) AS dead,
    MIN(CASE WHEN s.pending = 1 AND s.stage <> 2 AND s.ready_time <= @now THEN s.ready_time END) AS oldest_ready,
    MIN(CASE WHEN s.state = 1 AND s.lease_end > @now THEN s.claim_time END) AS oldest_claim
