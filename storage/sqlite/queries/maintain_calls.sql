-- Returns up to ?2 claim calls after id ?1 that are over an hour old, oldest first.
SELECT id, queue_id, held FROM claim_call
WHERE id > ?1 AND claim_time < {{now}} - 3600000
ORDER BY id
LIMIT ?2
