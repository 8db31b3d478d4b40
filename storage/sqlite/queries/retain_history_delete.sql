-- Deletes up to ?1 settlement history rows that are older than both ten minutes and their queue's
-- retention period for completed messages (S5).
-- Index: settlement_time.
DELETE FROM settlement
WHERE (id, token) IN (
    SELECT s.id, s.token
    FROM queue AS q
    CROSS JOIN settlement AS s
    WHERE s.queue_id = q.queue_id
      AND s.settle_time <= {{now}} - max(q.completed_retention, 600000)
    LIMIT ?1)
