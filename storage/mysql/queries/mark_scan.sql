-- Lists up to :limit messages that committed client transactions have settled, with their ordering
-- keys. The scan starts at sequence number :from (E12). Never waits for locks.
-- Index: primary key.
SELECT k.seq, k.queue_id, k.id, k.key_id
FROM marked AS k FORCE INDEX (PRIMARY)
WHERE k.seq >= :from
ORDER BY k.seq
LIMIT :limit
