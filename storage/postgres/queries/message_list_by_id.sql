-- Variant of message_list.sql for a filter that lists positions ($10). It looks up each position
-- instead of scanning the queue.
-- Indexes: message_pkey, completed_pkey, dead_pkey.
SELECT found.*
FROM (
    SELECT DISTINCT p.position FROM unnest($10::bigint[]) AS p (position)
    WHERE p.position < $11::bigint ORDER BY p.position DESC
) u
CROSS JOIN LATERAL ({{template "message_list" "by_id"}}) found
ORDER BY u.position DESC LIMIT $12
