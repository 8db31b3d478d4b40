-- Shared records. $1 is always the kind.

-- name: record_put
-- Creates or replaces a record ($2 name, $3 new version, $4 body). If $5 is 0, it only creates.
-- Index: primary key.
INSERT INTO queuebox.shared_record (kind, name, version, write_time, body)
VALUES ($1::text, $2::text, $3::bigint, clock_timestamp(), $4::bytea)
ON CONFLICT (kind, name) DO UPDATE SET version = excluded.version, write_time = excluded.write_time, body = excluded.body
WHERE $5::bigint <> 0
RETURNING version

-- name: record_update
-- Replaces a record ($2 name, $3 new version, $4 body) if it has version $5.
-- Index: primary key.
UPDATE queuebox.shared_record r SET version = $3::bigint, write_time = clock_timestamp(), body = $4::bytea
WHERE r.kind = $1::text AND r.name = $2::text AND r.version = $5::bigint
RETURNING r.version

-- name: record_delete
-- Deletes a record ($2 name) if it has version $3, or if $3 is negative.
-- Index: primary key.
DELETE FROM queuebox.shared_record r
WHERE r.kind = $1::text AND r.name = $2::text AND ($3::bigint < 0 OR r.version = $3::bigint)
RETURNING r.version

-- name: record_get
-- Returns the records with the names $2, with the database time.
-- Index: primary key.
SELECT r.name, r.version, r.write_time, r.body, clock_timestamp()
FROM unnest($2::text[]) AS j (name)
CROSS JOIN LATERAL (
    SELECT x.name, x.version, x.write_time, x.body FROM queuebox.shared_record x
    WHERE x.kind = $1::text AND x.name = j.name LIMIT 1
) r

-- name: record_list
-- Returns the first $4 records between the names $2 and $3, with the database time.
-- Index: primary key.
SELECT r.name, r.version, r.write_time, r.body, clock_timestamp() FROM queuebox.shared_record r
WHERE r.kind = $1::text AND r.name > $2::text AND r.name < $3::text
ORDER BY r.name LIMIT $4::bigint

-- name: record_count
-- Counts the records between the names $2 and $3.
-- Index: primary key.
SELECT count(*) FROM queuebox.shared_record r WHERE r.kind = $1::text AND r.name > $2::text AND r.name < $3::text

-- name: record_versions
-- Returns the versions of the records written at $2 or later.
-- Index: shared_record_written.
SELECT r.name, r.version FROM queuebox.shared_record r WHERE r.kind = $1::text AND r.write_time >= $2::timestamptz
ORDER BY r.write_time
