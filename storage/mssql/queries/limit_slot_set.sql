-- Counts newly leased messages toward max_in_flight by assigning them the claim_slot rows of leases
-- that have ended (L1). The caller has locked the queue's claim_limit row.
-- Index: claim_slot_number.
UPDATE s
SET id = j.id
FROM OPENJSON(@list) WITH (slot int '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.claim_slot AS s WITH (ROWLOCK, FORCESEEK, INDEX (claim_slot_number))
    ON s.queue_id = @queue_id AND s.slot = j.slot
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
