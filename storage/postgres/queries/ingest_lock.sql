-- Locks incoming rows ($1 transaction ids, $2 sequence numbers) and returns
-- their ordering keys, idempotency keys and content hashes. The hash must match
-- storage.ContentHash. The caller has locked the ordering keys in an earlier statement.
-- Waits for locked rows, because a later row with the same ordering key would overtake a skipped one.
-- Index: incoming_pkey.
SELECT i.xid::text, i.seq, i.queue_id, i.ordering_key, i.idempotency_key,
    CASE WHEN i.idempotency_key IS NOT NULL THEN sha256(
        int8send(1) || int8send(octet_length(i.payload)::bigint) || i.payload
        || int8send(octet_length(i.content_type)::bigint) || convert_to(i.content_type, 'UTF8')
        || a.hashed
        || int8send(coalesce(octet_length(i.ordering_key), 0)::bigint) || convert_to(coalesce(i.ordering_key, ''), 'UTF8')
        || int8send(i.priority::bigint) || int8send(i.max_attempts::bigint)
    ) END
FROM unnest($1::text[], $2::bigint[]) AS u (xid, seq)
JOIN queuebox.incoming i ON i.xid = u.xid::xid8 AND i.seq = u.seq AND i.refused IS NULL
CROSS JOIN LATERAL (
    SELECT int8send(count(*)) || coalesce(string_agg(
        int8send(octet_length(e.key)::bigint) || convert_to(e.key, 'UTF8')
        || int8send(octet_length(e.value)::bigint) || convert_to(e.value, 'UTF8'), ''::bytea ORDER BY e.key COLLATE "C"), ''::bytea) AS hashed
    FROM jsonb_each_text(i.attributes) e
) a
FOR UPDATE OF i
