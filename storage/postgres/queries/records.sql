-- Shared records.

-- name: record_put
-- Creates or replaces a record (:name, :version, :body). If :if_version is 0, it only creates.
-- Index: primary key.
INSERT INTO queuebox.shared_record (kind, name, version, write_time, body)
VALUES (:kind::text, :name::text, :version::bigint, clock_timestamp(), :body::bytea)
ON CONFLICT (kind, name) DO UPDATE SET version = excluded.version, write_time = excluded.write_time, body = excluded.body
WHERE :if_version::bigint <> 0
RETURNING version

-- name: record_update
-- Replaces a record (:name, :version, :body) if it has version :if_version.
-- Index: primary key.
UPDATE queuebox.shared_record r SET version = :version::bigint, write_time = clock_timestamp(), body = :body::bytea
WHERE r.kind = :kind::text AND r.name = :name::text AND r.version = :if_version::bigint
RETURNING r.version

-- name: record_delete
-- Deletes a record (:name) if it has version :if_version, or if :if_version is negative.
-- Index: primary key.
DELETE FROM queuebox.shared_record r
WHERE r.kind = :kind::text AND r.name = :name::text AND (:if_version::bigint < 0 OR r.version = :if_version::bigint)
RETURNING r.version

-- name: record_get
-- Returns the records with the given :names, with the database time.
-- Index: primary key.
SELECT r.name, r.version, r.write_time, r.body, clock_timestamp() AS now
FROM unnest(:names::text[]) AS j (name)
CROSS JOIN LATERAL (
    SELECT x.name, x.version, x.write_time, x.body FROM queuebox.shared_record x
    WHERE x.kind = :kind::text AND x.name = j.name LIMIT 1
) r

-- name: record_list
-- Returns the first :limit records between the names :after and :before, with the database time.
-- Index: primary key.
SELECT r.name, r.version, r.write_time, r.body, clock_timestamp() AS now FROM queuebox.shared_record r
WHERE r.kind = :kind::text AND r.name > :after::text AND r.name < :before::text
ORDER BY r.name LIMIT :limit::bigint

-- name: record_count
-- Counts the records between the names :after and :before.
-- Index: primary key.
SELECT count(*) FROM queuebox.shared_record r
WHERE r.kind = :kind::text AND r.name > :after::text AND r.name < :before::text

-- name: record_versions
-- Returns the versions of the records written at :since or later.
-- Index: shared_record_written.
SELECT r.name, r.version FROM queuebox.shared_record r
WHERE r.kind = :kind::text AND r.write_time > '-infinity' AND r.write_time >= :since::timestamptz
ORDER BY r.write_time
