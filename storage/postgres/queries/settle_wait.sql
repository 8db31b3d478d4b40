-- Variant of settle.sql that waits for locked rows, up to lock_timeout. Both use one template, so
-- they validate claims identically.
{{template "settle" "wait"}}
