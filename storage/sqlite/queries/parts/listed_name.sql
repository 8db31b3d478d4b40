-- Decodes the ordering or idempotency key in JSON row j, whose second element is the key's name in
-- hexadecimal.
CAST(unhex(j.value ->> 1) AS TEXT)
