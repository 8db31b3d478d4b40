-- Completes a claimed message in a client transaction (E12). CONVERT is needed because drivers send
-- NULL as text, which does not convert implicitly to varbinary.
DECLARE @message nvarchar(max) = @p1, @token nvarchar(max) = @p2, @bytes varbinary(max) = CONVERT(varbinary(max), @p3);
EXEC queuebox.mark_settlement 0x71 /* queue */, 1, 1048576 /* max_payload_bytes */, @message, @token, NULL, NULL, NULL, @bytes
