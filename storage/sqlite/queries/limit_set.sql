-- Records whether a queue sets max_in_flight, creating its claim_limit row if needed.
-- Index: primary key.
INSERT INTO claim_limit (queue_id, in_flight) VALUES (:queue_id, :in_flight)
ON CONFLICT (queue_id) DO UPDATE SET in_flight = excluded.in_flight
