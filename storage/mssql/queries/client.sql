-- The statements of GetTransactionSql, which call the SQL interface in the migration (E12). The
-- queue's name is written as UTF-16 bytes, which convert implicitly to nvarchar.

-- name: client/enqueue
-- Enqueues a message. CONVERT is needed because drivers send NULL as text, which does not convert
-- implicitly to varbinary.
DECLARE @bytes varbinary(max) = CONVERT(varbinary(max), @p1);
EXEC queuebox.enqueue @queue = 0x7100 /* queue */, @payload = @bytes, @content_type = @p2, @attributes = @p3,
    @idempotency_key = @p4, @ordering_key = @p5, @priority = @p6, @delay_ms = @p7, @available_time = @p8,
    @max_attempts = @p9, @expire_time = @p10

-- name: client/complete
-- Completes a claim. Returns no row if the claim is lost.
DECLARE @message nvarchar(max) = @p1, @token nvarchar(max) = @p2, @bytes varbinary(max) = CONVERT(varbinary(max), @p3);
EXEC queuebox.settle 0x7100 /* queue */, N'complete', @message, @token, @result = @bytes

-- name: client/retry
-- Retries a claim. Returns no row if the claim is lost.
EXEC queuebox.settle 0x7100 /* queue */, N'retry', @p1, @p2, @delay_ms = @p3, @error = @p4

-- name: client/dead_letter
-- Dead-letters a claim. Returns no row if the claim is lost.
EXEC queuebox.settle 0x7100 /* queue */, N'dead_letter', @p1, @p2, @reason_code = @p3, @error = @p4

-- name: client/outcome
-- Returns how a claim was settled.
EXEC queuebox.outcome 0x7100 /* queue */, @p1, @p2
