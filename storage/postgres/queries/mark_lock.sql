-- Locks the listed settlement marks, skipping those that another replica is processing.
-- Index: marked_pkey.
SELECT k.xid::text, k.seq, k.queue_id, k.position
FROM unnest($1::text[], $2::bigint[]) AS u (xid, seq)
JOIN queuebox.marked k ON k.xid = u.xid::xid8 AND k.seq = u.seq
FOR UPDATE OF k SKIP LOCKED
