-- Lists up to @limit messages that committed client transactions have settled, with their ordering
-- keys. The scan starts at sequence number @from (E12). Never waits for locks.
-- Index: primary key.
SELECT TOP (@limit) k.seq, k.queue_id, k.id, k.key_id
FROM queuebox.marked AS k WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (marked_seq))
WHERE k.seq >= @from
ORDER BY k.seq
