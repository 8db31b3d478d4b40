-- True if dead or cancelled message m is within the retention of queue q. Cancelled messages use
-- the completed retention, and a dead retention of 0 means forever.
iif(m.state = 5, {{retained_completed}},
  q.dead_retention = 0 OR m.finish_time + q.dead_retention > {{now}})
