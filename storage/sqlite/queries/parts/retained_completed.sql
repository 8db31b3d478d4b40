-- True if completed message m is still within the retention period of queue q.
m.finish_time + q.completed_retention > {{now}}
