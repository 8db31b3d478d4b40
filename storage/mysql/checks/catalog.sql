-- Lists the objects in the database (D7). CONVERT gives all branches the same collation.
SELECT CONVERT(CONCAT('table ', table_name) USING utf8mb4) FROM information_schema.tables WHERE table_schema = DATABASE()
UNION ALL
SELECT IF(index_name = 'PRIMARY', CONVERT(CONCAT('primary key of ', table_name) USING utf8mb4), CONVERT(CONCAT('index ', index_name) USING utf8mb4))
FROM information_schema.statistics WHERE table_schema = DATABASE() AND seq_in_index = 1
UNION ALL
SELECT CONCAT(IF(routine_type = 'FUNCTION', 'function ', 'procedure '), CONVERT(routine_name USING utf8mb4))
FROM information_schema.routines WHERE routine_schema = DATABASE()
