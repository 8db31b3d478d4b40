-- Creates the listed ordering keys.
INSERT INTO ordering_key (queue_id, name)
SELECT j.value ->> 0, {{listed_name}}
FROM json_each(:list) AS j
