-- Returns the listed [key id, dead position] pairs unchanged, because key_block.sql checks the
-- ordering mode itself.
SELECT j.value ->> 0, j.value ->> 1 FROM json_each(:list) AS j
