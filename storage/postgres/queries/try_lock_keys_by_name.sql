-- Variant of lock_keys_by_name.sql that skips keys locked by other transactions.
{{template "lock_keys_by_name" "try"}}
