-- Records why an incoming row cannot be ingested, so that later scans skip it.
-- Index: incoming_pkey.
UPDATE queuebox.incoming i SET refused = $3::text
WHERE i.xid = $1::text::xid8 AND i.seq = $2::bigint AND i.refused IS NULL
