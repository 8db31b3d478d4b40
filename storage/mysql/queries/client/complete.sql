-- Completes a claimed message in a client transaction (E12).
CALL queuebox_mark(0 /* queue_id */, 1, 1048576 /* max_payload_bytes */, ?, ?, NULL, NULL, NULL, ?)
