-- True if completed message m matches the filter. :states and :dead_reasons are bit masks of the
-- accepted values; 0 accepts all.
(:states = 0 OR (:states >> 2) & 1 = 1)
    AND :dead_reasons = 0
    AND (COALESCE(:ordering_key, '') = '' OR m.ordering_key = :ordering_key)
    AND {{filter}}
