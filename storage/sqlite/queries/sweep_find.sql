-- Scans the positions in (?1, ?2] for unleased messages that can no longer be claimed (terminal),
-- and for claimable messages whose lease has expired (W7).
-- Index: primary key.
SELECT position, payload_bytes, queue_id, ready_time,
    cancel_requested OR coalesce(expire_time <= {{now}}, 0)
        OR state = 1 AND max_attempts > 0 AND attempt >= max_attempts AS terminal
FROM message
WHERE position > ?1 AND position <= ?2
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= {{now}}
                 ELSE 0 END
  AND (terminal OR state = 1 AND stage = 0)
ORDER BY position
