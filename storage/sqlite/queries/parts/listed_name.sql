-- The name in list row j, which starts with a queue id and a hexadecimal name.
CAST(unhex(j.value ->> 1) AS TEXT)
