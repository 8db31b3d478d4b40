-- Returns the database clock in Unix milliseconds.
SELECT {{now}}
