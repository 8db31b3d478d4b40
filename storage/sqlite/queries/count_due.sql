-- Whether it is time to count.
SELECT next_time <= {{now}} FROM count_turn WHERE id = 1
