-- The metadata of message m with its current attempt appended to the attempt history (S16). The
-- arguments are SQL expressions for the storage.AttemptOutcome, the end time and the error text.
-- Character 30 precedes each entry. If there are already 10 entries, the oldest is removed.
-- column.FailedAttempts describes the format.
CONCAT(CASE WHEN LEN(m.metadata) - LEN(REPLACE(m.metadata, NCHAR(30), N'')) >= 10
        THEN STUFF(m.metadata, CHARINDEX(NCHAR(30), m.metadata),
            CHARINDEX(NCHAR(30), m.metadata, CHARINDEX(NCHAR(30), m.metadata) + 1) - CHARINDEX(NCHAR(30), m.metadata), N'')
        ELSE m.metadata END,
    NCHAR(30), N'[', m.attempt, N',', {{index . 0}},
    N',', DATEDIFF_BIG(microsecond, CAST('1970-01-01' AS datetime2(6)), m.claim_time),
    N',', DATEDIFF_BIG(microsecond, CAST('1970-01-01' AS datetime2(6)), {{index . 1}}),
    N',"', STRING_ESCAPE(m.worker_id, 'json'),
    N'","', STRING_ESCAPE(SUBSTRING({{index . 2}}, 1, 256), 'json'), N'"]')
