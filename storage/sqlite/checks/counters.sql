-- Returns a name and a repair statement if message_sequence is behind the stored ids (I5). The
-- other counters use AUTOINCREMENT, which never returns an id below an existing row's.
-- Indexes: primary keys.
SELECT 'message_sequence', 'UPDATE message_sequence SET last = max(last, ' || used.id || ');'
FROM message_sequence AS s, (
    SELECT max(id) AS id FROM (
        SELECT max(id) AS id FROM message UNION ALL SELECT max(id) FROM completed UNION ALL SELECT max(id) FROM dead
    )
) AS used
WHERE s.last < used.id
