-- The ordering key of live message m, or an empty string.
coalesce((SELECT k.name FROM ordering_key AS k WHERE k.key_id = m.key_id), '')
