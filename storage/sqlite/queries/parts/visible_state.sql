-- The state that clients see for live message m. A message with a settlement mark appears as if it
-- were already settled (E12).
iif(m.state = 3, CASE m.outcome WHEN 1 THEN 2 WHEN 3 THEN 4 WHEN 5 THEN 5 ELSE 0 END, m.state)
