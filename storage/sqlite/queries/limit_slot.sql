-- Records a newly leased message so that it counts toward the queue's max_in_flight limit (L1).
INSERT OR IGNORE INTO claim_slot (queue_id, id) VALUES (?1, ?2)
