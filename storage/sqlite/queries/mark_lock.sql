-- Returns the listed settlement marks that no other replica has applied since the scan.
-- Index: primary key.
SELECT k.seq
FROM {{listed_ids}}
CROSS JOIN marked AS k ON k.seq = j.value
