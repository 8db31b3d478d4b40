-- The columns of live message m that count_columns.sql aggregates.
m.stage, m.state, m.outcome, m.lease_end, m.claim_time,
        CASE WHEN m.state = 3 AND m.outcome = 2 THEN m.settle_time + INTERVAL m.mark_delay_us MICROSECOND
            ELSE m.ready_time END AS ready_time,
        CASE WHEN m.state = 0 AND (m.expire_time IS NULL OR m.expire_time > :now) THEN 1
            WHEN m.state = 3 AND m.outcome IN (2, 4) THEN 1 ELSE 0 END AS pending
