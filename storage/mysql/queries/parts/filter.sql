-- True if message m meets the ListMessagesParams conditions that are common to all message tables.
-- ListMessages, Redrive and Purge share this fragment so that they select the same messages. The
-- column collation makes all comparisons, including INSTR, bytewise.
(:reason_codes IS NULL OR m.reason_code IN (
        SELECT j.code FROM JSON_TABLE(:reason_codes, '$[*]' COLUMNS (code VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[0]')) AS j))
    AND (:error_contains IS NULL OR INSTR(m.last_error, :error_contains) > 0)
    AND (:worker_id IS NULL OR m.worker_id = :worker_id)
    AND (:min_create_time IS NULL OR m.create_time >= :min_create_time)
    AND (:max_create_time IS NULL OR m.create_time < :max_create_time)
