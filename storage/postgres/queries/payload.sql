-- Keeps large payloads in their own table, so that they are written once. The other payloads stay
-- in the message's row, where copying them costs less than an index lookup.

-- part: is_large payload
-- True if the payload belongs in large_payload. The limit equals maxInlinePayload in enqueue.go.
octet_length({{$payload}}) > 512

-- part: store_large
-- A CTE that stores the large payloads of the new messages in the CTE named "item".
stored AS (
    INSERT INTO queuebox.large_payload (queue_id, position, payload)
    SELECT i.queue_id, i.position, i.payload FROM item i WHERE {{is_large "i.payload"}}
)

-- part: inline_payload
-- The value of the payload column for row i of "item", in a statement that includes store_large.
CASE WHEN {{is_large "i.payload"}} THEN NULL ELSE i.payload END

-- part: payload_of m
-- The payload of a live, completed or dead message.
-- Index: large_payload_pkey.
coalesce({{$m}}.payload, (SELECT lp.payload FROM queuebox.large_payload lp
        WHERE lp.queue_id = {{$m}}.queue_id AND lp.position = {{$m}}.position))

-- part: delete_large
-- A CTE that deletes the large payloads of the messages of queue :queue_id that the CTE named
-- "deleted" returns. LIMIT forces one index lookup per message.
-- Index: large_payload_pkey.
discarded AS (
    DELETE FROM queuebox.large_payload p
    WHERE p.ctid = ANY (ARRAY(
        SELECT p.tid FROM deleted d CROSS JOIN LATERAL (
            SELECT p.ctid AS tid FROM queuebox.large_payload p
            WHERE p.queue_id = :queue_id::bigint AND p.position = d.position LIMIT 1
        ) p
        WHERE d.large
    ))
)
