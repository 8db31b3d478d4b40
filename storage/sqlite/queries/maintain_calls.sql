-- Returns up to ?2 recorded Claim requests that are over an hour old, oldest first, starting after
-- id ?1.
SELECT id, queue_id, held FROM claim_call
WHERE id > ?1 AND claim_time < {{now}} - 3600000
ORDER BY id
LIMIT ?2
