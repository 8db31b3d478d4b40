-- Deletes the claim_slot rows of a queue that no longer sets max_in_flight.
-- Index: claim_slot_number.
DELETE FROM queuebox.claim_slot WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
