-- Counts the queues so that CreateQueue can enforce the queue limit.
SELECT count(*) FROM queue
