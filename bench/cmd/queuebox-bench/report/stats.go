package report

import "slices"

// median returns the median of a non-empty slice.
func median(all []float64) float64 {
	all = slices.Sorted(slices.Values(all))
	n := len(all)
	if n%2 == 1 {
		return all[n/2]
	}
	return (all[n/2-1] + all[n/2]) / 2
}

// Ratio summarizes the ratio between two queues' results, computed separately for each benchmark
// round. A round measures each queue once, in quick succession, so background load affects the two
// results similarly.
type Ratio struct {
	Median, Min, Max float64
	Rounds           int
}

// Compare divides a's value of metric f by b's value, for each benchmark round. It returns false if
// no round has both values.
func Compare(a, b *Contender, f Figure) (Ratio, bool) {
	var all []float64
	for i := range a.Windows {
		for j := range b.Windows {
			if a.Windows[i].Round != b.Windows[j].Round {
				continue
			}
			over := f(&a.Windows[i])
			under := f(&b.Windows[j])
			if over != unknown && under > 0 {
				all = append(all, over/under)
			}
		}
	}
	if len(all) == 0 {
		return Ratio{}, false
	}
	return Ratio{Median: median(all), Min: slices.Min(all), Max: slices.Max(all), Rounds: len(all)}, true
}
