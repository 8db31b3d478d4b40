-- Variant of settle.sql that waits for locked rows, up to lock_timeout. Sharing the text keeps the
-- fence identical.
{{template "settle" "wait"}}
