-- Returns the bounds and names of the hourly (UTC) partitions that table $2 lacks, from now to $1
-- hours ahead. Reads only the catalog.
SELECT h.start, h.start + interval '1 hour',
    $2::text || to_char(h.start AT TIME ZONE 'UTC', '"_"YYYYMMDDHH24')
FROM (
    SELECT date_trunc('hour', now() AT TIME ZONE 'UTC') AT TIME ZONE 'UTC' + n * interval '1 hour' AS start
    FROM generate_series(0, $1::integer) n
) h
WHERE to_regclass('queuebox.' || $2::text || to_char(h.start AT TIME ZONE 'UTC', '"_"YYYYMMDDHH24')) IS NULL
ORDER BY h.start
