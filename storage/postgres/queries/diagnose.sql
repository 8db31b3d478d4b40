-- Returns the data that explains why claims ($1 queue ids, $2 positions, $3 tokens) could not be
-- renewed or settled. For each claim, it reads the message's settlement history and its row in the
-- message, completed or dead table. Takes no locks.
-- Indexes: the position index of each message table.
SELECT clock_timestamp(), u.ord,
    live.state, live.token_matches, live.attempt, live.outcome, live.mark_action, live.mark_dead_reason, live.settle_time,
    live.available_time,
    history.action, history.outcome, history.dead_reason, history.settle_time, history.available_time,
    history.others,
    completed_row.token_matches, completed_row.finish_time, completed_row.follow_ups,
    dead_row.token_matches, dead_row.state, dead_row.action, dead_row.dead_reason, dead_row.finish_time,
    coalesce(live.create_time, completed_row.create_time, dead_row.create_time)
FROM unnest($1::bigint[], $2::bigint[], $3::uuid[]) WITH ORDINALITY AS u (queue_id, position, token, ord)
LEFT JOIN LATERAL (
    SELECT q.completed_retention_us * interval '1 microsecond' AS completed_retention,
        q.dead_retention_us * interval '1 microsecond' AS dead_retention
    FROM queuebox.queue q WHERE q.queue_id = u.queue_id
) q ON true
LEFT JOIN LATERAL (
    SELECT m.create_time, m.state, m.token IS NOT DISTINCT FROM u.token AS token_matches,
        m.attempt, m.outcome, m.mark_action, m.mark_dead_reason, m.settle_time,
        m.settle_time + m.mark_delay_us * interval '1 microsecond' AS available_time
    FROM queuebox.message m
    WHERE {{join_message "u"}}
) live ON true
LEFT JOIN LATERAL (
    SELECT min(s.action) FILTER (WHERE s.token = u.token) AS action,
        min(s.outcome) FILTER (WHERE s.token = u.token) AS outcome,
        min(s.dead_reason) FILTER (WHERE s.token = u.token) AS dead_reason,
        min(s.settle_time) FILTER (WHERE s.token = u.token) AS settle_time,
        min(s.available_time) FILTER (WHERE s.token = u.token) AS available_time,
        count(*) FILTER (WHERE s.token <> u.token) AS others
    FROM queuebox.settlement s
    WHERE s.queue_id = u.queue_id AND s.position = u.position
      AND s.settle_time + greatest(q.completed_retention, interval '10 minutes') > clock_timestamp()
) history ON true
LEFT JOIN LATERAL (
    SELECT c.token = u.token AS token_matches, c.finish_time, c.follow_ups, c.create_time
    FROM queuebox.completed c
    WHERE c.queue_id = u.queue_id AND c.position = u.position
      AND c.finish_time + q.completed_retention > clock_timestamp()
    LIMIT 1
) completed_row ON true
LEFT JOIN LATERAL (
    SELECT coalesce(d.token = u.token, false) AS token_matches, d.state, d.action, d.dead_reason, d.finish_time, d.create_time
    FROM queuebox.dead d
    WHERE d.queue_id = u.queue_id AND d.position = u.position
      AND CASE WHEN d.state = 5 THEN d.finish_time + q.completed_retention > clock_timestamp()
          ELSE q.dead_retention = interval '0' OR d.finish_time + q.dead_retention > clock_timestamp() END
) dead_row ON true
