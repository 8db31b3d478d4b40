-- Joins message m by primary key to the row whose alias is the argument.
-- After VACUUM of a drained table, the planner expects no rows until the next ANALYZE. With a plain
-- equality on queue_id, it would then scan the whole index. Writing the condition with ANY
-- forces one index lookup per row.
m.queue_id = ANY (ARRAY[{{index . 0}}.queue_id]) AND m.position = {{index . 0}}.position
