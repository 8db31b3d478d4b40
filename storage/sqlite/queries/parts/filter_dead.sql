-- True if dead or cancelled message m matches the filter. States and dead reasons are bit masks.
(:states = 0 OR (:states >> m.state) & 1)
  AND (:dead_reasons = 0 OR (:dead_reasons >> m.dead_reason) & 1)
  AND (:ordering_key IS NULL OR m.ordering_key = :ordering_key)
  AND {{filter}}
