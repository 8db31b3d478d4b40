-- The metadata of message m with its current attempt appended to the attempt history (S16). The
-- arguments are SQL expressions for the storage.AttemptOutcome, the end time and the error text.
-- The ASCII record separator, char(30), precedes each entry. If there are already 10 entries, the
-- oldest is removed. column.FailedAttempts describes the format.
iif(length(m.metadata) - length(replace(m.metadata, char(30), '')) >= 10,
    substr(m.metadata, 1, instr(m.metadata, char(30))) || substr(m.metadata,
      1 + instr(m.metadata, char(30)) + instr(substr(m.metadata, 1 + instr(m.metadata, char(30))), char(30))),
    coalesce(m.metadata, ''))
  || char(30) || json_array(m.attempt, {{index . 0}},
    1000 * m.claim_time, 1000 * {{index . 1}}, m.worker_id, substr({{index . 2}}, 1, 256))
