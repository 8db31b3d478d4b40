-- True if completed message m is within the retention of queue q.
m.finish_time + q.completed_retention > {{now}}
