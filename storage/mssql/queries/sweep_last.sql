-- Returns the message at which the next sweep query must stop, to limit the number of rows that it
-- scans. Finds the message by skipping @rows messages after id @after. Returns no row if it reaches
-- the end of the table. Takes no locks.
-- Index: message_id.
SELECT m.queue_id, m.id
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_id))
WHERE m.id > @after
ORDER BY m.id
OFFSET @rows ROWS FETCH NEXT 1 ROWS ONLY;
