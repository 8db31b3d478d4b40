-- Variant of lock_keys_by_name.sql that skips ordering keys locked by other transactions.
{{template "lock_keys_by_name" "try"}}
