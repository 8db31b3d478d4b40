-- Dead-letters a claimed message in a client transaction (E12).
EXEC queuebox.mark_settlement 0x71 /* queue */, 3, 1048576 /* max_payload_bytes */, @p1, @p2, NULL, @p3, @p4, NULL
