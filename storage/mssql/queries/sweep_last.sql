-- Returns the last message of the sweep's next page, found by skipping @rows messages after id
-- @after. Returns no row on the last page. Takes no locks.
-- Index: message_id.
SELECT m.queue_id, m.id
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_id))
WHERE m.id > @after
ORDER BY m.id
OFFSET @rows ROWS FETCH NEXT 1 ROWS ONLY;
