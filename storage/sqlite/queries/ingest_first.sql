-- Returns the id of the first row awaiting ingest, starting at id :from. Ingest uses it to choose
-- where later scans begin.
-- Index: primary key.
SELECT id FROM incoming WHERE id >= :from AND refused IS NULL ORDER BY id LIMIT 1
