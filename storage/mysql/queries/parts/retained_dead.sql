-- True if dead or cancelled message m is within the retention of queue q. Cancelled messages use
-- the completed retention, and a dead retention of 0 means forever.
CASE WHEN m.state = 5 THEN m.finish_time > {{now}} - INTERVAL q.completed_retention_us MICROSECOND
        WHEN q.dead_retention_us = 0 THEN TRUE
        ELSE m.finish_time > {{now}} - INTERVAL q.dead_retention_us MICROSECOND END
