-- The metadata of message m with its current attempt appended to the attempt history (S16). The
-- arguments are SQL expressions for the storage.AttemptOutcome, the end time and the error text.
-- Character 30 precedes each entry. If there are already 10 entries, the oldest is removed.
-- column.FailedAttempts describes the format.
{{$separator := "_utf8mb4 X'1E' COLLATE utf8mb4_bin" -}}
CONCAT(IF(LENGTH(m.metadata) - LENGTH(REPLACE(m.metadata, {{$separator}}, '')) >= 10,
        CONCAT_WS({{$separator}}, SUBSTRING_INDEX(m.metadata, {{$separator}}, 1),
            SUBSTRING_INDEX(m.metadata, {{$separator}}, -9)),
        COALESCE(m.metadata, '')),
    {{$separator}}, JSON_ARRAY(m.attempt, {{index . 0}},
        TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.claim_time), TIMESTAMPDIFF(MICROSECOND, '1970-01-01', {{index . 1}}),
        m.worker_id COLLATE utf8mb4_bin, LEFT({{index . 2}}, 256)))
