-- Records why a row of the incoming table cannot be turned into a message, so that later scans skip
-- it.
-- Index: primary key.
UPDATE incoming AS i SET i.refused = :reason WHERE i.id = :id AND i.refused IS NULL
