-- Returns the listed claims that need attention: the message is no longer processing under that
-- token, or its cancellation was requested. Takes no locks.
-- Index: message_pkey.
SELECT u.ord, m.cancel_requested
FROM unnest($1::bigint[], $2::bigint[], $3::uuid[]) WITH ORDINALITY AS u (queue_id, position, token, ord)
LEFT JOIN queuebox.message m ON {{join_message "u"}}
    AND CASE WHEN m.token = u.token THEN m.state = 1 ELSE false END
WHERE m.position IS NULL OR m.cancel_requested
