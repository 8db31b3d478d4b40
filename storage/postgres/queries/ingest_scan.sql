-- Lists up to $2 committed rows of the incoming table in ingest order: by transaction, then by
-- statement (E12). Takes no locks.
--
-- The scan starts at transaction id $1, or at the oldest running transaction if that is lower, as
-- after a failover. It also returns the start of the next scan: the lower of the first row's
-- transaction and the oldest running one. No new row can have a lower transaction id, so later
-- scans can skip the lower ids and the obsolete versions of rows that were already ingested.
--
-- Index: incoming_pkey.
WITH seen AS MATERIALIZED (
    SELECT i.xid, i.seq, i.queue_id, i.ordering_key, i.idempotency_key, octet_length(i.payload) AS payload_bytes
    FROM queuebox.incoming i
    WHERE i.xid >= least($1::text::xid8, pg_snapshot_xmin(pg_current_snapshot())) AND i.refused IS NULL
    ORDER BY i.xid, i.seq
    LIMIT $2::bigint
)
SELECT clock_timestamp(),
    least(pg_snapshot_xmin(pg_current_snapshot()), (SELECT s.xid FROM seen s ORDER BY s.xid, s.seq LIMIT 1))::text,
    s.xid::text, s.seq, s.queue_id, s.ordering_key, s.idempotency_key IS NOT NULL, s.payload_bytes
FROM (SELECT 1) one LEFT JOIN seen s ON true
ORDER BY s.xid, s.seq
