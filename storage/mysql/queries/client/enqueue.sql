-- Enqueues a message in a client transaction (E12).
CALL queuebox_enqueue(0x71 /* queue */, 3277 /* queue_name */, 1048576 /* max_payload_bytes */, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
