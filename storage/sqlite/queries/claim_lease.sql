-- Leases the consecutive ids ?1 to ?6, which claim_scan.sql selected under the same write
-- lock. ?2 is their concatenated tokens, ?3 the transaction's clock, ?4 the lease length and ?5 the
-- worker id. Changes no indexed column.
-- Index: primary key.
UPDATE message
SET state = 1, token = substr(?2, 1 + 16 * (id - ?1), 16), lease_end = ?3 + ?4, lease = ?4, claim_time = ?3, worker_id = ?5, attempt = attempt + 1
WHERE id BETWEEN ?1 AND ?6
