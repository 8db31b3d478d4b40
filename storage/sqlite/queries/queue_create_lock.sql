-- Does nothing, because the write lock already serializes queue creation.
SELECT 1
