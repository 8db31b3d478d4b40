-- Counts the claimable messages that precede the given message in claim order, up to 10,001.
-- Messages whose delay has elapsed at @now are included. Takes no locks. The result may include
-- uncommitted changes.
-- Indexes: message_ready, message_delayed.
SELECT COUNT(*) AS ahead FROM (
    SELECT TOP (10001) u.one FROM (
        SELECT 1 AS one FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready))
        WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority < @neg_priority AND m.ready_time <= @now
          AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= @now))
      AND m.cancel_requested = 0 AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
      AND (m.expire_time IS NULL OR m.expire_time > @now)
        UNION ALL
        SELECT 1 FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready))
        WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority = @neg_priority AND m.ready_time <= @ready_time
          AND (m.ready_time < @ready_time OR m.id < @id)
          AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= @now))
      AND m.cancel_requested = 0 AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
      AND (m.expire_time IS NULL OR m.expire_time > @now)
        UNION ALL
        SELECT 1 FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_delayed))
        WHERE m.queue_id = @queue_id AND m.stage = 1 AND m.ready_time <= @now
          AND (m.neg_priority < @neg_priority OR (m.neg_priority = @neg_priority AND (m.ready_time < @ready_time OR (m.ready_time = @ready_time AND m.id < @id))))
          AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= @now))
      AND m.cancel_requested = 0 AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
      AND (m.expire_time IS NULL OR m.expire_time > @now)
    ) AS u
) AS ahead
