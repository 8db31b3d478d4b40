-- Returns the listed messages that are unleased and can never be claimed again, with the state and
-- dead reason to give them. If :cancel is set, it returns every listed message that is unleased,
-- with the cancelled state. Each row of :list is [message id, queue id].
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.stage < 2, iif(:cancel OR m.cancel_requested, 5, 4),
  CASE WHEN :cancel OR m.cancel_requested THEN 0 WHEN m.expire_time <= {{now}} THEN 4 ELSE 3 END, {{now}},
  m.create_time, m.state AS old_state, m.worker_id
FROM json_each(:list) AS j
CROSS JOIN message AS m ON m.id = j.value ->> 0 AND m.queue_id = j.value ->> 1
WHERE {{unleased}} AND (:cancel OR {{terminal}})
