-- True if dead or cancelled message m is still within the retention period of queue q. Cancelled
-- messages use completed_retention. A dead_retention of 0 keeps dead messages forever.
iif(m.state = 5, {{retained_completed}},
  q.dead_retention = 0 OR m.finish_time + q.dead_retention > {{now}})
