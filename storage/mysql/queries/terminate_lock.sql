-- Locks the listed messages that must move to the dead table, and returns their final state and
-- dead reason. Messages with an active lease are excluded. If :cancel is set, all the remaining
-- messages qualify and their final state is cancelled. Otherwise a message qualifies if it has a
-- cancellation request (S14), it has expired (E7) or the lease of its last delivery attempt has
-- expired (C18). Skips locked rows.
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.stage < 2,
    IF(:cancel OR m.cancel_requested, 5, 4),
    CASE WHEN :cancel OR m.cancel_requested THEN 0 WHEN m.expire_time <= {{now}} THEN 4 ELSE 3 END,
    {{now}},
    m.create_time, m.state AS old_state, m.worker_id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', queue_id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id AND m.queue_id = j.queue_id
WHERE (m.state = 0 OR (m.state = 1 AND m.lease_end <= {{now}}))
  AND (:cancel OR m.cancel_requested OR m.expire_time <= {{now}}
    OR (m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts))
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
