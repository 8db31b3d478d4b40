-- Looks up the current id of the queue that a client statement names (I2).
(SELECT queue_id FROM queue WHERE name = CAST(x'71' /* queue */ AS TEXT))
