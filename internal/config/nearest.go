package config

import (
	"iter"
	"strings"
)

// Nearest returns the known name with the smallest edit distance to unknown. It ignores case and
// treats dashes and underscores as equal.
func Nearest(unknown string, known iter.Seq[string]) string {
	best, bestDistance := "", -1
	for name := range known {
		d := distance(canonical(unknown), canonical(name))
		if bestDistance < 0 || d < bestDistance || (d == bestDistance && name < best) {
			best, bestDistance = name, d
		}
	}
	return best
}

func canonical(name string) string {
	return strings.ToLower(strings.ReplaceAll(name, "_", "-"))
}

// distance returns the Levenshtein distance between a and b. It compares bytes, not runes.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			substituted := diagonal
			if a[i] != b[j] {
				substituted++
			}
			diagonal = row[j+1]
			row[j+1] = min(substituted, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
