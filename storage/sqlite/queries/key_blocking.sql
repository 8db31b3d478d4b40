-- Returns the rows of :list unchanged. On other engines, this statement selects the ordering keys
-- whose queue uses BLOCK_ON_DEAD. On SQLite, key_block.sql makes that check.
SELECT j.value ->> 0, j.value ->> 1 FROM json_each(:list) AS j
