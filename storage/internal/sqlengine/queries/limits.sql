-- In-flight and rate limits. Each engine supplies limit_add.

-- name: limit_lock
-- Locks a queue's claim_limit row, which serializes the queue's claims across replicas. Returns the
-- rate limit state and whether it is time to search for leases that are not yet counted toward
-- max_in_flight. A locking read fetches only the latest row version, so the old versions left by
-- frequent updates do not slow it down.
-- Index: primary key.
SELECT l.in_flight, l.rate, l.full_ns,
    CASE WHEN l.fill_time IS NOT NULL AND (l.fill_time <= {{now}} OR l.set_time > {{now}}) THEN 1 ELSE 0 END AS due
FROM queuebox.claim_limit AS l {{hint "lock"}}
WHERE l.queue_id = :queue_id
{{for_update "lock"}}

-- name: limit_set
-- Records whether a queue sets max_in_flight. Runs in the transaction that changes the queue's
-- settings. Resetting fill_time makes the next claim search for leases that are not yet counted
-- toward max_in_flight.
-- Index: primary key.
UPDATE queuebox.claim_limit {{hint "write"}}
SET in_flight = :in_flight, set_time = {{now}}, fill_time = {{now}}
WHERE queue_id = :queue_id

-- name: limit_bucket
-- Stores the state of a queue's max_claims_per_second token bucket after a claim (L2). The caller
-- has locked the row.
-- Index: primary key.
UPDATE queuebox.claim_limit {{hint "write"}} SET rate = :rate, full_ns = :full_ns WHERE queue_id = :queue_id

-- name: limit_slots
-- Returns a queue's claim_slot rows, each of which tracks one lease for the max_in_flight limit.
-- The held column is 2 if the slot's message is leased or has a settlement mark, 1 if its lease
-- appears to have expired, and 0 if the slot is free. The caller has locked the queue's claim_limit
-- row.
SELECT s.slot, s.id,
    CASE m.state WHEN {{state.settling}} THEN 2
        WHEN {{state.processing}} THEN CASE WHEN m.lease_end > {{now}} THEN 2 ELSE 1 END ELSE 0 END AS held,
    CASE m.state WHEN {{state.processing}} THEN m.lease_end END AS lease_end
FROM queuebox.claim_slot AS s {{scan "claim_slot_pk" "held"}}
{{left_join}} queuebox.message AS m {{seek "message_pk" "snapshot"}} ON m.id = s.id
WHERE s.queue_id = :queue_id

-- name: limit_expired
-- Locks and returns the listed messages whose lease has expired. Skips locked rows, because another
-- transaction may be renewing or settling them.
SELECT m.id
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
WHERE m.state = {{state.processing}} AND m.lease_end <= {{now}}
{{for_update "try_lock" "m"}}

-- name: limit_slot_add
-- Inserts claim_slot rows so that newly leased messages count toward max_in_flight (L1).
-- Index: primary key.
INSERT INTO queuebox.claim_slot (queue_id, slot, id)
SELECT :queue_id, j.slot, j.id FROM {{list "slot int, id bigint"}}

-- name: limit_slot_set
-- Counts newly leased messages toward max_in_flight by assigning them the claim_slot rows of leases
-- that have ended (L1). The caller has locked the queue's claim_limit row.
UPDATE s
SET s.id = j.id
FROM {{list "slot int, id bigint"}}
{{join}} queuebox.claim_slot AS s {{seek "claim_slot_pk" "write"}}
    ON s.queue_id = :queue_id AND s.slot = j.slot

-- name: limit_leased
-- Returns a queue's messages that are processing or have a settlement mark, so that the caller can
-- count them toward max_in_flight by adding any missing claim_slot rows (L1). The statement scans
-- the queue's whole ready set, but normally runs at most three times after max_in_flight is set
-- (see limit_filled). Takes no locks. A dirty read may include claims that later roll back. The
-- next claim treats their slots as free.
SELECT m.id
FROM queuebox.message AS m {{scan "message_ready" "dirty"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.state IN ({{state.processing}}, {{state.settling}})

-- name: limit_filled
-- Schedules the next search for leases that must count toward max_in_flight but were granted before
-- the limit was set (L1). The search is repeated 1 and 12 seconds after the limit is set, because a
-- claim that started earlier may commit later. The server cancels a claim after 10 seconds. If the
-- clock has been set back before set_time, the schedule starts over (D20).
-- Index: primary key.
UPDATE queuebox.claim_limit {{hint "write"}}
SET fill_time = CASE
    WHEN {{now}} < set_time THEN {{plus_seconds now 1}}
    WHEN {{now}} < {{plus_seconds "set_time" 1}} THEN {{plus_seconds "set_time" 1}}
    WHEN {{now}} < {{plus_seconds "set_time" 12}} THEN {{plus_seconds "set_time" 12}}
    END, set_time = CASE WHEN {{now}} < set_time THEN {{now}} ELSE set_time END
WHERE queue_id = :queue_id

-- name: limit_clear
-- Deletes the claim_slot rows of a queue that no longer sets max_in_flight.
-- Index: primary key.
DELETE FROM queuebox.claim_slot {{hint "write"}} WHERE queue_id = :queue_id
