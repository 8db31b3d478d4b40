-- Inserts claim_slot rows so that newly leased messages count toward max_in_flight (L1).
-- Index: primary key.
INSERT INTO claim_slot (queue_id, slot, id)
SELECT :queue_id, j.slot, j.id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (slot INT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
