-- Deletes unused ordering keys. The caller has locked the keys.
-- Index: primary key.
DELETE k
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (ROWLOCK) ON k.key_id = j.key_id;
SELECT @@ROWCOUNT AS changed;
