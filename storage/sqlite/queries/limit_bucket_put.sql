-- Stores the token bucket after a claim (L2). Updating one row stays cheap because SQLite keeps no
-- old row versions in the table.
INSERT INTO claim_limit (queue_id, rate, full_ns) VALUES (?1, ?2, ?3)
ON CONFLICT (queue_id) DO UPDATE SET rate = excluded.rate, full_ns = excluded.full_ns
