-- True for the live message with queue id ?1 and position ?2.
id = ?2 >> 1 AND queue_id = ?1 AND (key_id IS NOT NULL) = ?2 & 1
