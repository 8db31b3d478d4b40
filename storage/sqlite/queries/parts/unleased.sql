-- True if live message m is pending or its lease has expired.
(m.state = 0 OR m.state = 1 AND m.lease_end <= {{now}})
