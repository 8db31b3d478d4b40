-- When the delay of incoming row g ends. NULL if the row asked for no delay, so that it is ready at
-- once even if the clock has been set back (D20).
nullif(greatest(g.create_time, g.available_time, g.create_time + g.delay_us * interval '1 microsecond'), g.create_time)
