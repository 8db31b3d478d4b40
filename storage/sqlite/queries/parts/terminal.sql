-- True if live message m cannot be claimed again, because it has a cancellation request (S14), has
-- expired (E7) or is on its final attempt (C18).
(m.cancel_requested OR coalesce(m.expire_time <= {{now}}, 0)
  OR m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts)
