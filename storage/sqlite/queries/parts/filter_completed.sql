-- True if completed message m matches the filter. States and dead reasons are bit masks.
(:states = 0 OR (:states >> 2) & 1)
  AND :dead_reasons = 0
  AND (:ordering_key IS NULL OR m.ordering_key = :ordering_key)
  AND {{filter}}
