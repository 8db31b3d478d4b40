-- For a message m without a live lease: true if its lease expired and it has not been requeued (C9).
(m.state = 1 AND m.ready_time < m.lease_end)
