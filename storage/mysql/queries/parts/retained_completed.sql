-- True if completed message m is within the retention period of queue q.
m.finish_time > {{now}} - INTERVAL q.completed_retention_us MICROSECOND
