-- Records why an incoming row cannot be ingested, so that later scans skip it.
UPDATE incoming SET refused = ?2 WHERE id = ?1
