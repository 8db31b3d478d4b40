-- Locks the listed messages that must move to the dead table, and returns their final state and
-- dead reason. Messages with an active lease are excluded. If @cancel is set, all the remaining
-- messages qualify and their final state is cancelled. Otherwise a message qualifies if it has a
-- cancellation request (S14), it has expired (E7) or the lease of its last delivery attempt has
-- expired (C18). Skips locked rows. The clock is fixed at the start of the statement, which is
-- accurate enough because the statement never waits.
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, CAST(CASE WHEN m.stage < 2 THEN 1 ELSE 0 END AS bit) AS head,
    CASE WHEN @cancel = 1 OR m.cancel_requested = 1 THEN 5 ELSE 4 END AS state,
    CASE WHEN @cancel = 1 OR m.cancel_requested = 1 THEN 0 WHEN m.expire_time <= {{now}} THEN 4 ELSE 3 END AS reason,
    {{now}} AS now, m.create_time, m.state AS old_state, m.worker_id
FROM OPENJSON(@list) WITH (id bigint '$[0]', queue_id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
WHERE (m.state = 0 OR (m.state = 1 AND m.lease_end <= {{now}}))
  AND (@cancel = 1 OR m.cancel_requested = 1 OR m.expire_time <= {{now}}
    OR (m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts))
OPTION (FORCE ORDER)
