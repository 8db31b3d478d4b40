-- The variant of retain_completed.sql for cancelled messages.
-- Indexes: dead_finish, idempotency_key_pkey.
{{template "retain_completed" "cancelled"}}
