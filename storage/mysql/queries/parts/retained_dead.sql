-- True if dead or cancelled message m is within the retention period of queue q. Cancelled messages
-- use completed_retention_us. If dead_retention_us is 0, dead messages are kept forever.
CASE WHEN m.state = 5 THEN m.finish_time > {{now}} - INTERVAL q.completed_retention_us MICROSECOND
        WHEN q.dead_retention_us = 0 THEN TRUE
        ELSE m.finish_time > {{now}} - INTERVAL q.dead_retention_us MICROSECOND END
