-- True if dead or cancelled message m is within the retention period of queue q. Cancelled messages
-- use completed_retention_us. If dead_retention_us is 0, dead messages are kept forever.
m.finish_time > CASE
        WHEN m.state = 5 THEN DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
            DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}))
        WHEN q.dead_retention_us = 0 THEN CAST('0001-01-01' AS datetime2(6))
        ELSE DATEADD(microsecond, -CAST(q.dead_retention_us % 1000000 AS int),
            DATEADD(second, -CAST(q.dead_retention_us / 1000000 AS int), {{now}})) END
