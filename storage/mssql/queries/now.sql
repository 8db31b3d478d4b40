-- Returns the database clock in UTC.
SELECT {{now}} AS now
