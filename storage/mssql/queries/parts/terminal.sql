-- True if live message m is unleased and can no longer be claimed. terminate_lock.sql rechecks this
-- under the row lock.
(m.cancel_requested = 1 OR m.expire_time <= @now
        OR (m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts))
    AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= @now))
