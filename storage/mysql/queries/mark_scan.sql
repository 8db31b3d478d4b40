-- Lists up to :limit committed settlement marks with their ordering keys, starting at sequence
-- number :from (E12). Never waits.
-- Index: primary key.
SELECT k.seq, k.queue_id, k.id, k.key_id
FROM marked AS k FORCE INDEX (PRIMARY)
WHERE k.seq >= :from
ORDER BY k.seq
LIMIT :limit
