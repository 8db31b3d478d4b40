-- The next count may begin after ?1 milliseconds.
UPDATE count_turn SET next_time = {{now}} + ?1 WHERE id = 1
