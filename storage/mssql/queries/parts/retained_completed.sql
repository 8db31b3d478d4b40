-- True if completed message m is within the retention period of queue q. DATEADD takes an int, so
-- the duration is split into seconds and microseconds.
m.finish_time > DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
        DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}))
