-- Lists up to @limit committed settlement marks with their ordering keys, starting at sequence
-- number @from (E12). Never waits.
-- Index: primary key.
SELECT TOP (@limit) k.seq, k.queue_id, k.id, k.key_id
FROM queuebox.marked AS k WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (marked_seq))
WHERE k.seq >= @from
ORDER BY k.seq
