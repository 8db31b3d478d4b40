-- Finds which of the idempotency and ordering keys in the setting queuebox.names are locked by
-- other sessions, and stores their list indexes in the setting queuebox.locked. Each key is locked
-- in a subtransaction that rolls back at once, so this statement never holds one key while waiting
-- for another. A key counts as locked if lock_timeout expires. An uncommitted key is invisible and
-- can be detected only by trying to insert it.
-- Indexes: idempotency_key_pkey, ordering_key_name_key.
DO LANGUAGE plpgsql $find$
DECLARE
    item record;
    locked text := '';
BEGIN
    FOR item IN
        SELECT i.ord, i.queue_id, i.name COLLATE "C" AS name, i.ordering
        FROM json_to_recordset(current_setting('queuebox.names')::json)
            AS i (ord integer, queue_id bigint, name text, ordering boolean)
    LOOP
        BEGIN
            IF item.ordering THEN
                PERFORM 1 FROM queuebox.ordering_key k WHERE k.queue_id = item.queue_id AND k.name = item.name FOR UPDATE;
                IF NOT FOUND THEN
                    INSERT INTO queuebox.ordering_key (queue_id, name) VALUES (item.queue_id, item.name)
                    ON CONFLICT (queue_id, name) DO NOTHING;
                END IF;
            ELSE
                PERFORM 1 FROM queuebox.idempotency_key k WHERE k.queue_id = item.queue_id AND k.key = item.name FOR UPDATE;
                IF NOT FOUND THEN
                    INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
                    VALUES (item.queue_id, item.name, 0, now(), '') ON CONFLICT (queue_id, key) DO NOTHING;
                END IF;
            END IF;
            RAISE EXCEPTION USING ERRCODE = 'QB000';
        EXCEPTION
            WHEN SQLSTATE 'QB000' THEN NULL;
            WHEN lock_not_available THEN locked := locked || item.ord || ',';
        END;
    END LOOP;
    PERFORM set_config('queuebox.locked', locked, true);
END
$find$
