-- True if the lease of message m has expired and no claim has moved m behind the waiting messages
-- yet (C9). The including statement must exclude messages with a live lease.
(m.state = 1 AND m.ready_time < m.lease_end)
