package sqlite

import "sort"

// claimList holds message positions and their concatenated tokens, sortable by position.
type claimList struct {
	positions []int64
	tokens    []byte
}

var _ sort.Interface = (*claimList)(nil)

func (t *claimList) Len() int           { return len(t.positions) }
func (t *claimList) Less(i, j int) bool { return t.positions[i] < t.positions[j] }

func (t *claimList) Swap(i, j int) {
	t.positions[i], t.positions[j] = t.positions[j], t.positions[i]
	a, b := t.tokens[tokenBytes*i:tokenBytes*(i+1)], t.tokens[tokenBytes*j:tokenBytes*(j+1)]
	var token [tokenBytes]byte
	copy(token[:], a)
	copy(a, b)
	copy(b, token[:])
}

func (t *claimList) part(r run) claimList {
	return claimList{t.positions[r.from:r.to], t.tokens[tokenBytes*r.from : tokenBytes*r.to]}
}

// run describes the range [from:to] of a slice of message ids. Each run is processed by one SQL
// statement.
type run struct {
	from, to int
	// contiguous is true if the ids are consecutive. A statement can then use a primary key range,
	// which costs about half as much as looking up each id.
	contiguous  bool
	first, last int64
}

// minRun is the minimum average length at which runs of consecutive ids are worth one statement
// each. For shorter runs, a single statement that lists all ids is cheaper.
const minRun = 4

// runsOf splits ids into contiguous runs, which are common because messages enqueued together
// tend to be completed together. If there are several runs and their average length is below
// minRun, it returns all of ids as one run with contiguous set to false.
func runsOf(ids []int64) []run {
	if len(ids) == 0 {
		return nil
	}
	var runs []run
	for from, i := 0, 1; i <= len(ids); i++ {
		if i < len(ids) && ids[i] == ids[i-1]+1 {
			continue
		}
		runs = append(runs, run{from: from, to: i, contiguous: true, first: ids[from], last: ids[i-1]})
		from = i
	}
	if len(runs) > 1 && len(runs)*minRun > len(ids) {
		return []run{{from: 0, to: len(ids)}}
	}
	return runs
}
