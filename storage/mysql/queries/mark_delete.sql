-- Deletes rows of the marked table once this transaction has locked them and applied the client
-- transaction settlements that they refer to.
-- Index: primary key.
DELETE k FROM JSON_TABLE(:list, '$[*]' COLUMNS (seq BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN marked AS k FORCE INDEX (PRIMARY) ON k.seq = j.seq
