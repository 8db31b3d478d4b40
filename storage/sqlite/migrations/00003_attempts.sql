-- Adds the maximum attempt duration of a queue (R8) and the claim time of finished messages (S15).

-- +goose Up

-- NULL means no limit.
ALTER TABLE queue ADD COLUMN max_attempt_duration INTEGER;
ALTER TABLE completed ADD COLUMN claim_time INTEGER;
ALTER TABLE dead ADD COLUMN claim_time INTEGER;
