-- The metadata of message m with its expired lease recorded as a failed attempt (S16). The outcome
-- is 4 (timed out) if the lease reached the maximum attempt duration, and otherwise 1 (expired).
{{append_attempt `CASE WHEN m.lease_end - m.claim_time >= interval '1 microsecond'
        * (SELECT aq.max_attempt_us FROM queuebox.queue aq WHERE aq.queue_id = m.queue_id) THEN 4 ELSE 1 END`
    "m.lease_end" "''"}}
