-- Returns the listed ordering key ids. The caller read them under the write lock, so all exist.
SELECT j.value FROM {{listed_ids}}
