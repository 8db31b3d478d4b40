-- Returns how a claim was settled (E12).
CALL queuebox_outcome(0x71 /* queue */, ?, ?)
