-- Returns the first sequence number in the marked table, starting at :from. Finish uses it to
-- choose where later scans begin.
-- Index: primary key.
SELECT seq FROM marked WHERE seq >= :from ORDER BY seq LIMIT 1
