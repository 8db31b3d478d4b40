-- True if live message m matches the filter. States and dead reasons are bit masks.
(:states = 0 OR (:states >> {{visible_state}}) & 1)
  AND (:dead_reasons = 0 OR (:dead_reasons >> coalesce(m.mark_dead_reason, 0)) & 1)
  AND (:ordering_key IS NULL OR m.key_id = (SELECT k.key_id FROM ordering_key AS k WHERE k.queue_id = :queue_id AND k.name = :ordering_key))
  AND {{filter}}
