-- Schedules a retry of a claimed message in a client transaction (E12).
CALL queuebox_mark(0 /* queue_id */, 2, 1048576 /* max_payload_bytes */, ?, ?, ?, NULL, ?, NULL)
