-- Returns a row if the message has used an attempt and was settled with a token other than ?3,
-- which shows that it had another claim (S8). The unary plus stops the planner from using the
-- settlement_time index.
-- Indexes: primary keys.
SELECT 1 FROM settlement
WHERE id = ?2 >> 1 AND token <> ?3 AND +queue_id = ?1
  AND EXISTS (SELECT 1 FROM message WHERE id = ?2 >> 1 AND attempt > 0)
LIMIT 1
