-- Adds the maximum attempt duration of a queue (R8) and the claim time of finished messages (S15).

-- +goose Up

-- NULL means no limit.
ALTER TABLE queuebox.queue ADD max_attempt_us bigint NULL;
ALTER TABLE queuebox.completed ADD claim_time datetime2(6) NULL;
ALTER TABLE queuebox.dead ADD claim_time datetime2(6) NULL;
