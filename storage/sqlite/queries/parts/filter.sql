-- Applies the ListMessagesParams conditions that are the same for every table (?5 to ?9) to row m.
-- ListMessages, Redrive and Purge share it so that they select the same messages.
  (json_array_length(?5) = 0 OR m.reason_code IN (SELECT value FROM json_each(?5)))
  AND (?6 = '' OR instr(m.last_error, ?6) > 0)
  AND (?7 = '' OR m.worker_id = ?7)
  AND (?8 IS NULL OR m.create_time >= ?8)
  AND (?9 IS NULL OR m.create_time < ?9)
