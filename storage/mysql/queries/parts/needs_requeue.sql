-- True if the lease of message m has expired and no claim has moved m behind the waiting messages
-- yet (C9). The expression does not read the clock, so the statement that includes it must exclude
-- messages with an active lease.
(m.state = 1 AND m.ready_time < m.lease_end)
