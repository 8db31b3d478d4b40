-- True if message m meets the ListMessagesParams conditions that are the same for every table.
-- ListMessages, Redrive and Purge share this fragment so that they select the same messages.
(:reason_codes IS NULL OR m.reason_code IN (SELECT value ->> 0 FROM json_each(:reason_codes)))
  AND (:error_contains IS NULL OR instr(m.last_error, :error_contains) > 0)
  AND (:worker_id IS NULL OR m.worker_id = :worker_id)
  AND (:min_create_time IS NULL OR m.create_time >= :min_create_time)
  AND (:max_create_time IS NULL OR m.create_time < :max_create_time)
