-- Returns how a claim was settled, whether by a committed client transaction or through the API
-- (E12). Returns no row if the claim was not settled or the settlement is no longer retained.
-- Actions 0 (none) and 5 (revoke) are not settlements. Each placeholder appears once, in order.
-- Indexes: primary keys.
WITH RECURSIVE params AS (
    SELECT ? AS message_id, ? AS claim_token
),
{{decode_claim}},
found AS (
    SELECT m.outcome, m.mark_dead_reason AS dead_reason, m.settle_time, m.settle_time + m.mark_delay AS available_time
    FROM decoded AS n CROSS JOIN message AS m
    WHERE m.id = n.position >> 1 AND (m.key_id IS NOT NULL) = n.position & 1 AND m.queue_id = {{client_queue}} AND m.state = 3 AND hex(m.token) = n.token
    UNION ALL
    SELECT s.outcome, s.dead_reason, s.settle_time, s.ready_time
    FROM decoded AS n CROSS JOIN settlement AS s
    WHERE s.id = n.position >> 1 AND s.queue_id = {{client_queue}} AND hex(s.token) = n.token AND s.action <> 5
    UNION ALL
    SELECT 1, 0, c.finish_time, NULL
    FROM decoded AS n CROSS JOIN completed AS c
    WHERE c.id = n.position >> 1 AND (c.ordering_key <> '') = n.position & 1 AND c.queue_id = {{client_queue}} AND hex(c.token) = n.token
    UNION ALL
    SELECT CASE d.state WHEN 5 THEN 5 ELSE 3 END, d.dead_reason, d.finish_time, NULL
    FROM decoded AS n CROSS JOIN dead AS d
    WHERE d.id = n.position >> 1 AND (d.ordering_key <> '') = n.position & 1 AND d.queue_id = {{client_queue}} AND hex(d.token) = n.token AND d.action NOT IN (0, 5)
)
SELECT CASE outcome WHEN 1 THEN 'COMPLETED' WHEN 2 THEN 'RETRIED' WHEN 3 THEN 'DEAD' WHEN 4 THEN 'RELEASED' ELSE 'CANCELLED' END AS outcome,
    CASE dead_reason WHEN 1 THEN 'REJECTED' WHEN 2 THEN 'ATTEMPTS_EXHAUSTED' WHEN 4 THEN 'EXPIRED' ELSE '' END AS dead_reason,
    settle_time, available_time
FROM found
LIMIT 1
