-- Returns the message at which the next sweep query must stop, to limit the number of rows that it
-- scans. Finds the message by skipping :rows messages after id :after. Returns no row if it reaches
-- the end of the table. Takes no locks.
-- Index: primary key.
SELECT m.queue_id, m.id
FROM message AS m FORCE INDEX (PRIMARY)
WHERE m.id > :after
ORDER BY m.id
LIMIT 1 OFFSET :rows
