-- Returns how a claim was settled (E12).
EXEC queuebox.read_outcome 0x71 /* queue */, @p1, @p2
