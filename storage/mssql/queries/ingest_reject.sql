-- Records why a row of the incoming table cannot be turned into a message, so that later scans skip
-- it.
-- Index: primary key.
UPDATE queuebox.incoming SET refused = @reason WHERE id = @id AND refused IS NULL;
SELECT @@ROWCOUNT AS changed;
