-- A table j whose value column holds the ids in :list. Rewriting [[1],[2]] as [[1,2]] avoids
-- parsing each row separately. The caller may pass either form.
json_each(replace(:list, '],[', ','), '$[0]') AS j
