-- Expands the JSON parameter :list into a table j with one id per row, in j.value. The list may
-- have the form [[1],[2]] or [[1,2]]. The first form is rewritten as the second so that SQLite need
-- not parse a nested array for each id.
json_each(replace(:list, '],[', ','), '$[0]') AS j
