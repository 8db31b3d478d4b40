-- Returns the message columns that Revoke needs to choose the message's next state, or no row if
-- the message has no active lease. The caller has locked the row in an earlier statement.
-- Index: primary key.
SELECT {{now}} AS now, m.token, m.worker_id, m.key_id, CAST(CASE WHEN m.stage < 2 THEN 1 ELSE 0 END AS bit) AS head,
    m.cancel_requested, CAST(CASE WHEN m.expire_time <= {{now}} THEN 1 ELSE 0 END AS bit) AS expired,
    m.attempt, m.max_attempts
FROM queuebox.message AS m WITH (UPDLOCK, ROWLOCK)
WHERE m.id = @id AND m.queue_id = @queue_id AND m.state = 1 AND m.lease_end > {{now}}
