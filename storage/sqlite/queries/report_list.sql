-- Lists the reports up to the given id, with the database time.
-- Index: primary key.
SELECT r.id, r.body, r.write_time, {{now}} AS now FROM replica_report AS r WHERE r.id <= :last ORDER BY r.id
