-- Returns a row if the message has had a claim other than the one with token ?3 (S8). That is the
-- case if its attempt count is positive and its settlement history contains another token. The
-- unary plus stops the planner from using the settlement_time index.
-- Indexes: primary keys.
SELECT 1 FROM settlement
WHERE id = ?2 >> 1 AND token <> ?3 AND +queue_id = ?1
  AND EXISTS (SELECT 1 FROM message WHERE id = ?2 >> 1 AND attempt > 0)
LIMIT 1
