-- True if message m can be claimed now (C2, C3, C6). Messages that have expired (E7), have a
-- cancellation request (S14) or have no delivery attempts left (C18) are excluded. The periodic
-- sweep moves them to the dead table.
--
-- The ready time is not checked: a message in the ready set stays claimable if the clock is set
-- back (D20).
(m.state = 0 OR (m.state = 1 AND m.lease_end <= {{now}}))
      AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
      AND m.cancel_requested = 0
      AND (m.expire_time IS NULL OR m.expire_time > {{now}})
