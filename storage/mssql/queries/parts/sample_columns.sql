-- The columns of live message m, in the order that sqlrows.Sampler scans them.
m.id * 2 + CASE WHEN m.key_id IS NULL THEN 0 ELSE 1 END AS position, m.create_time, m.state,
    -m.neg_priority AS priority, m.ready_time, m.worker_id, m.claim_time, m.lease_end, m.lease_us
