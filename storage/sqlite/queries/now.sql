-- The storage clock in milliseconds since the epoch.
SELECT {{now}}
