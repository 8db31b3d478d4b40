-- True if live message m has no active lease and can never be claimed again: it has a cancellation
-- request, has expired or has no delivery attempts left. terminate_lock.sql rechecks this under the
-- row lock.
(m.cancel_requested OR m.expire_time <= :now
        OR (m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts))
    AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= :now))
