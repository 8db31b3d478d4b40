-- Variant of lock_keys.sql that skips ordering keys locked by other transactions.
{{template "lock_keys" "try"}}
