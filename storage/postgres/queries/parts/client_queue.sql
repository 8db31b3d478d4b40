-- Looks up the current id of the queue that a client statement names (I2).
(SELECT q.queue_id FROM queuebox.queue q WHERE q.name = convert_from(decode('71' /* queue */, 'hex'), 'UTF8'))
