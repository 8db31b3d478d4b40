-- Variant of renew.sql that waits for locked rows, up to lock_timeout. Sharing the text keeps the
-- fence identical.
{{template "renew" "wait"}}
