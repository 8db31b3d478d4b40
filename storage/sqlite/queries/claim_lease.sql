-- Leases a range of messages that claim_scan.sql selected in the same transaction. Changes no
-- indexed column.
--   ?1, ?6: first and last message id
--   ?2: concatenated claim tokens
--   ?3: current time
--   ?4: lease duration in milliseconds
--   ?5: worker id
-- Index: primary key.
UPDATE message
SET state = 1, token = substr(?2, 1 + 16 * (id - ?1), 16), lease_end = ?3 + ?4, lease = ?4, claim_time = ?3, worker_id = ?5, attempt = attempt + 1
WHERE id BETWEEN ?1 AND ?6
