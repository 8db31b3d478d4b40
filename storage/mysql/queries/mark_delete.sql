-- Deletes settlement marks that this transaction has locked and applied.
-- Index: primary key.
DELETE k FROM JSON_TABLE(:list, '$[*]' COLUMNS (seq BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN marked AS k FORCE INDEX (PRIMARY) ON k.seq = j.seq
