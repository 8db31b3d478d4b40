-- Returns the current database time in UTC.
SELECT {{now}} AS now
