-- Variant of lock_keys.sql that skips keys locked by other transactions.
{{template "lock_keys" "try"}}
