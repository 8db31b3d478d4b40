-- Deletes up to ?2 expired settlement records of queue ?1, oldest first.
-- Index: settlement_time.
DELETE FROM settlement
WHERE (id, token) IN (
    SELECT m.id, m.token FROM settlement AS m
    WHERE m.queue_id = ?1
      AND m.settle_time <= {{now}} - (SELECT max(q.completed_retention, 600000) FROM queue AS q WHERE q.queue_id = ?1)
    ORDER BY m.settle_time LIMIT ?2)
