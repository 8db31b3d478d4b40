-- Enqueues a message in a client transaction (E12).
DECLARE @bytes varbinary(max) = CONVERT(varbinary(max), @p1);
EXEC queuebox.enqueue_message 0x71 /* queue */, 3277 /* queue_name */, 1048576 /* max_payload_bytes */, @bytes, @p2, @p3, @p4, @p5, @p6, @p7, @p8, @p9, @p10
