-- Completes a claimed message in a client transaction (E12).
CALL queuebox_mark(0x71 /* queue */, 1, 1048576 /* max_payload_bytes */, ?, ?, NULL, NULL, NULL, ?)
