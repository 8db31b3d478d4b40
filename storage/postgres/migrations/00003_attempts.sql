-- Adds the maximum attempt duration of a queue (R8) and the claim time of finished messages (S15).

-- +goose Up

-- NULL means no limit.
ALTER TABLE queuebox.queue ADD COLUMN max_attempt_us bigint;
ALTER TABLE queuebox.completed ADD COLUMN claim_time timestamptz;
ALTER TABLE queuebox.dead ADD COLUMN claim_time timestamptz;
