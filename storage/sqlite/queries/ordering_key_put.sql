-- Creates an ordering key. The caller has checked under the write lock that it does not exist.
INSERT INTO ordering_key (queue_id, name) VALUES (?1, ?2) RETURNING key_id
