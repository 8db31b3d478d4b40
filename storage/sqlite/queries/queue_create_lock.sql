-- Does nothing, because the write lock already serializes queue creation and deletion.
SELECT 1
