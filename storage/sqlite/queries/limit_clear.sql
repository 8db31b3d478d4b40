-- Deletes the claim_slot rows of a queue that no longer sets max_in_flight.
DELETE FROM claim_slot WHERE queue_id = :queue_id
