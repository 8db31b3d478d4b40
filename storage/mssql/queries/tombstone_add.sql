-- Records a deleted queue, so that maintenance removes its rows.
INSERT INTO queuebox.deleted_queue (queue_id, delete_time) VALUES (@queue_id, {{now}});
SELECT @@ROWCOUNT AS changed;
