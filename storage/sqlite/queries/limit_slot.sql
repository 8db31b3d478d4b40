-- Creates a slot for a newly leased message (L1).
INSERT OR IGNORE INTO claim_slot (queue_id, id) VALUES (?1, ?2)
