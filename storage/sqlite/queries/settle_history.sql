-- Appends revocations to the settlement history (S5). Each row of :list is [message id, token,
-- queue id, ISO 8601 ready time, action, outcome, dead reason].
INSERT INTO settlement (id, token, queue_id, ready_time, action, outcome, dead_reason, settle_time)
SELECT j.value ->> 0, unhex(j.value ->> 1), j.value ->> 2, CAST(round((julianday(j.value ->> 3) - 2440587.5) * 86400000) AS INTEGER),
  j.value ->> 4, j.value ->> 5, j.value ->> 6, :now
FROM json_each(:list) AS j
