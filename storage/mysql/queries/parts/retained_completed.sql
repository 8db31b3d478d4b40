-- True if completed message m is within the retention of queue q.
m.finish_time > {{now}} - INTERVAL q.completed_retention_us MICROSECOND
