-- Locks the listed dead messages, excluding cancelled ones, and returns their create times. Skips
-- locked rows.
-- Index: primary key.
SELECT d.id, d.create_time
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.dead AS d WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (dead_id)) ON d.id = j.id
WHERE d.queue_id = @queue_id AND d.state = 4
OPTION (FORCE ORDER)
