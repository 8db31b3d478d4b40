-- Records why an incoming row cannot be ingested, so that later scans skip it.
-- Index: primary key.
UPDATE incoming SET refused = :reason WHERE id = :id AND refused IS NULL
