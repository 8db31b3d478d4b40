-- Returns the listed claims whose message has a cancellation request or is no longer processing
-- under the claim's token. ?1 is a JSON array of positions, and ?2 holds the concatenated tokens.
-- Index: primary key.
SELECT j.key, m.cancel_requested
FROM json_each(?1) AS j
LEFT JOIN message AS m ON m.id = j.value >> 1 AND (m.key_id IS NOT NULL) = j.value & 1 AND m.state = 1 AND m.token = substr(?2, 1 + 16 * j.key, 16)
WHERE m.id IS NULL OR m.cancel_requested
