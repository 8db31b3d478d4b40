-- Schedules a retry of a claimed message in a client transaction (E12).
EXEC queuebox.mark_settlement 0x71 /* queue */, 2, 1048576 /* max_payload_bytes */, @p1, @p2, @p3, NULL, @p4, NULL
