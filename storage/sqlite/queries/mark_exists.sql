-- Reports whether there are settlement marks to apply. Runs without the write lock.
SELECT EXISTS (SELECT 1 FROM marked)
