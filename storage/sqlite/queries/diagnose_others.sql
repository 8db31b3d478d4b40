-- Reports whether a token other than ?3 settled this message and an attempt was counted (S8). The
-- unary plus stops the planner from using settlement_time.
-- Indexes: primary keys.
SELECT 1 FROM settlement
WHERE id = ?2 >> 1 AND token <> ?3 AND +queue_id = ?1
  AND EXISTS (SELECT 1 FROM message WHERE id = ?2 >> 1 AND attempt > 0)
LIMIT 1
