-- Variant of claim.sql for a queue with an in-flight or rate limit (L1, L2). The caller holds the
-- claim_limit lock. parts/record_limits.sql describes the additional parameters.
{{template "claim" "limited"}}
