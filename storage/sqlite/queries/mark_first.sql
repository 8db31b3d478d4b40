-- Returns the first settlement mark at or after :from, to advance the scan cursor.
-- Index: primary key.
SELECT seq FROM marked WHERE seq >= :from ORDER BY seq LIMIT 1
