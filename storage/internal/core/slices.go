package core

import (
	"cmp"
	"iter"
	"slices"

	"github.com/queuebox/queuebox/storage"
)

// TxBytes limits the payload bytes that one maintenance or operator transaction moves, so that
// it does not keep rows locked for long.
const TxBytes = storage.MaxChangeBytes

// Fit returns the length of the longest prefix of rows that stays within maxRows and maxBytes. The
// first row is always included, whatever its size.
func Fit[T any](rows []T, maxRows int, maxBytes int64, size func(*T) int64) int {
	var total int64
	for i := range rows {
		total += size(&rows[i])
		if i > 0 && (i >= maxRows || total > maxBytes) {
			return i
		}
	}
	return len(rows)
}

// Batches splits rows into consecutive batches of at most maxRows rows and [TxBytes] bytes. A row
// larger than TxBytes forms a batch of its own.
func Batches[T any](rows []T, maxRows int, size func(*T) int64) iter.Seq[[]T] {
	return func(yield func([]T) bool) {
		for rest := rows; len(rest) > 0; {
			n := Fit(rest, maxRows, TxBytes, size)
			if !yield(rest[:n:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// Map applies f to each element. The result is never nil.
func Map[T, U any](in []T, f func(T) U) []U {
	out := make([]U, len(in))
	for i := range in {
		out[i] = f(in[i])
	}
	return out
}

func pick[T any](all []T, indexes []int) []T { return Map(indexes, func(i int) T { return all[i] }) }

// Union appends to set each value that it does not already contain, and returns the result.
func Union[T comparable](set []T, values ...T) []T {
	for _, v := range values {
		if !slices.Contains(set, v) {
			set = append(set, v)
		}
	}
	return set
}

// CompareRefs orders references by queue and then by position.
func CompareRefs(a, b storage.Ref) int {
	return cmp.Or(cmp.Compare(a.QueueID, b.QueueID), cmp.Compare(a.Position, b.Position))
}
