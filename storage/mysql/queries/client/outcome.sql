-- Returns how a claim was settled (E12).
CALL queuebox_outcome(0 /* queue_id */, ?, ?)
