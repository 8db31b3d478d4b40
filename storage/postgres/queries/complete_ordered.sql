-- Variant of complete.sql for messages with ordering keys, run after lock_keys.sql. It also promotes
-- the next message of each key (parts/promote_next.sql) and returns the queues with a new head.
{{template "complete" "ordered"}}
