-- Returns, for each ordering key in ?1, its blocking position and whether the block still applies,
-- its first message, its head and whether the head is leased or settling.
-- Indexes: primary keys, message_key, message_head.
SELECT k.id, k.queue_id, k.blocked_by,
       q.ordering = 2 AND EXISTS (SELECT 1 FROM dead AS d WHERE d.position = k.blocked_by AND d.state = 4),
       (SELECT m.position FROM message AS m WHERE m.key_id = k.id ORDER BY m.position LIMIT 1),
       h.position,
       CASE h.state WHEN 1 THEN h.lease_end > {{now}}
                    WHEN 3 THEN 1
                    ELSE 0 END
FROM json_each(?1) AS j
CROSS JOIN ordering_key AS k
CROSS JOIN queue AS q
LEFT JOIN message AS h ON h.key_id = k.id AND h.stage < 2
WHERE k.id = j.value AND q.id = k.queue_id
