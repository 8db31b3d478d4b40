-- Returns the unleased messages that must move to the dead table, with their final state and dead
-- reason. If :cancel is set, all unleased ones are cancelled. Each list row is [id, queue id].
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.stage < 2, iif(:cancel OR m.cancel_requested, 5, 4),
  CASE WHEN :cancel OR m.cancel_requested THEN 0 WHEN m.expire_time <= {{now}} THEN 4 ELSE 3 END, {{now}}
FROM json_each(:list) AS j
CROSS JOIN message AS m ON m.id = j.value ->> 0 AND m.queue_id = j.value ->> 1
WHERE {{unleased}} AND (:cancel OR {{terminal}})
