-- Returns the end of a sweep page: the message at offset @rows among those after id @after. Returns
-- no row on the last page. Takes no locks.
-- Index: message_id.
SELECT m.queue_id, m.id
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_id))
WHERE m.id > @after
ORDER BY m.id
OFFSET @rows ROWS FETCH NEXT 1 ROWS ONLY;
