package sqlengine

import (
	"encoding/json"
	"time"
)

// List is a list argument as the [Conn] of [NewWithRunner] receives it. Each row holds integers,
// booleans, strings and nil, and a column that a row lacks is NULL. An [Engine] receives JSON instead.
type List [][]any

// list encodes rows as the :list argument. The caller formats times with jsonTime, and tokens, names
// and hashes with the methods of Values.
func (c *session) list(rows [][]any) Arg { return c.namedList("list", rows) }

// ids encodes a :list argument with one id per row.
func (c *session) ids(ids []int64) Arg {
	rows := make([][]any, len(ids))
	for i, id := range ids {
		rows[i] = []any{id}
	}
	return c.list(rows)
}

// namedList is like list but uses the given parameter name.
func (c *session) namedList(name string, rows [][]any) Arg {
	if c.store.db == nil {
		return arg(name, List(rows))
	}
	return c.jsonArg(name, rows)
}

// jsonArg encodes rows as an argument that holds a JSON array of arrays.
func (c *session) jsonArg(name string, rows [][]any) Arg {
	if rows == nil {
		rows = [][]any{}
	}

	text, err := json.Marshal(rows)
	if err != nil {
		// Report the error by making the statement fail: no driver accepts a value of this type.
		return arg(name, missing{err.Error()})
	}
	return arg(name, c.store.engine.Values.List(text))
}

// jsonTime formats a time in UTC for a JSON list.
func jsonTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000000") }

// maxListBytes keeps lists of long strings, such as completion results, within the database's
// packet size.
const maxListBytes = 4 << 20

// rowsPerList returns how many leading rows fit in one JSON list argument. The strings in those
// rows total at most maxListBytes. The first row is included even if it exceeds that limit.
func rowsPerList(rows [][]any) int {
	bytes := 0
	for i, row := range rows {
		for _, v := range row {
			if text, ok := v.(string); ok {
				bytes += len(text)
			}
		}
		if i > 0 && bytes > maxListBytes {
			return i
		}
	}
	return len(rows)
}
