-- Lists the columns of the tables in the database (D7).
SELECT CONCAT('column ', CONVERT(table_name USING utf8mb4), '.', CONVERT(column_name USING utf8mb4))
FROM information_schema.columns WHERE table_schema = DATABASE()
