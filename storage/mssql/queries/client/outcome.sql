-- Returns how a claim was settled (E12).
EXEC queuebox.read_outcome 0 /* queue_id */, @p1, @p2
