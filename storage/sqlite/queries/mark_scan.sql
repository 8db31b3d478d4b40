-- Lists up to :limit settlement marks, starting at :from (E12).
-- Index: primary key.
SELECT seq, queue_id, id, key_id FROM marked WHERE seq >= :from ORDER BY seq LIMIT :limit
