-- Records why an incoming row cannot be ingested, so that later scans skip it.
-- Index: primary key.
UPDATE incoming AS i SET i.refused = :reason WHERE i.id = :id AND i.refused IS NULL
