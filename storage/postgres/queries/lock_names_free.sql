-- Variant of lock_names.sql that skips keys locked by other transactions.
{{template "lock_names" "try"}}
