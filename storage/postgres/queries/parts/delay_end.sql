-- The time at which the delay of incoming row g ends, or NULL if it has no delay. A message without
-- a delay is then ready at once, even if the clock has been set back (D20).
nullif(greatest(g.create_time, g.available_time, g.create_time + g.delay_us * interval '1 microsecond'), g.create_time)
