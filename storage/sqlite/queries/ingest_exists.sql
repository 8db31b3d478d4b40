-- Reports whether there are rows to ingest. Runs without the write lock.
SELECT EXISTS (SELECT 1 FROM incoming WHERE refused IS NULL)
