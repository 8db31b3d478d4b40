package core

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/queuebox/queuebox/storage"
)

const (
	// growth is the ratio between the widths of neighboring strata.
	growth = 8
	// minProbes is the minimum number of ids that are looked up in a stratum.
	minProbes = 32
	// minHits is the number of a stratum's probes that must find a status for them to count. One
	// lucky probe in a wide stratum would otherwise stand for millions of messages.
	minHits = 4
	// A stratum is probed again if the relative standard error of its estimate exceeds maxError.
	maxError = 0.03
	// A margin is this many standard errors.
	marginErrors = 3
)

// stratum is a range of ids, and the messages that probes have found in it.
type stratum struct {
	first, width int64
	probes       int64
	found        Tally
}

// weight returns the number of ids for which one probe stands.
func (s *stratum) weight() float64 { return float64(s.width) / float64(s.probes) }

// variance returns the variance of the estimate for the given number of hits. The added hit allows
// for what no probe has found, or missed.
func (s *stratum) variance(hits int64) float64 {
	if s.probes == s.width {
		return 0
	}
	misses := float64(s.probes-hits) / float64(s.probes)
	return s.weight() * s.weight() * (float64(hits)*misses + 1)
}

// knownError returns the standard error of the estimate, or zero if no probe has found a message.
func (s *stratum) knownError() float64 {
	hits := s.found.total()
	if hits == 0 {
		return 0
	}
	return math.Sqrt(s.variance(hits))
}

// imprecise reports whether more probes would improve the estimate.
func (s *stratum) imprecise() bool {
	hits := s.found.total()
	return s.probes < s.width && float64(s.probes-hits) > maxError*maxError*float64(hits*s.probes)
}

// pick returns n ids, one from each of n equal cells. Regular steps could keep missing one of
// several queues that take turns. The seed is fixed, so that replicas agree on an unchanged queue.
func (s *stratum) pick(n int64) []int64 {
	random := rand.New(rand.NewPCG(uint64(s.first), uint64(n))) //nolint:gosec // It protects nothing.
	ids := make([]int64, n)
	start := s.first
	for i := range n {
		cell := s.width / n
		if i < s.width%n {
			cell++
		}
		ids[i] = start + random.Int64N(cell)
		start += cell
	}
	return ids
}

// sample is a stratified sample of the ids that all queues share.
type sample []stratum

// newSample covers the ids from the lowest to the highest landmark. Strata grow with their distance
// from a landmark, so a flood is measured as well after a long gap as without one.
func newSample(landmarks []int64, narrowest int64) (all sample) {
	landmarks = slices.DeleteFunc(slices.Sorted(slices.Values(landmarks)), func(id int64) bool { return id == 0 })

	var cuts []int64
	for i, id := range landmarks {
		if i == len(landmarks)-1 {
			cuts = append(cuts, id+1)
			break
		}
		next := landmarks[i+1]
		cuts = append(cuts, id)
		for distance := narrowest; distance < (next-id)/3; distance *= growth {
			cuts = append(cuts, id+distance, next-distance)
		}
	}

	slices.Sort(cuts)
	cuts = slices.Compact(cuts)
	for i := 1; i < len(cuts); i++ {
		all = append(all, stratum{first: cuts[i-1], width: cuts[i] - cuts[i-1]})
	}
	return all
}

// take probes all strata equally, with about a fifth of limit ids. It then probes the imprecise ones
// again, with a fifth in proportion to their widths and another in proportion to their errors.
func (all sample) take(ctx context.Context, c Counter, table Part, limit int64) error {
	err := all.probe(ctx, c, table, func(*stratum) int64 { return max(limit/5/int64(len(all)), minProbes) })
	if err != nil {
		return err
	}

	var widths, errors float64
	for i := range all {
		if s := &all[i]; s.imprecise() {
			widths += float64(s.width)
			errors += s.knownError()
		}
	}

	return all.probe(ctx, c, table, func(s *stratum) int64 {
		if !s.imprecise() {
			return 0
		}
		share := float64(s.width)/widths + s.knownError()/max(errors, 1)
		return int64(share * float64(limit/5))
	})
}

// probe looks up the wanted number of ids in each stratum.
func (all sample) probe(ctx context.Context, c Counter, table Part, wanted func(*stratum) int64) error {
	var (
		probed []*stratum
		ids    [][]int64
	)
	for i := range all {
		s := &all[i]
		n := wanted(s)
		if n == 0 {
			continue
		}

		if s.probes+n >= s.width { // count the stratum instead
			*s = stratum{first: s.first, width: s.width}
			n = s.width
		}
		s.probes += n
		probed = append(probed, s)
		ids = append(ids, s.pick(n))
	}
	if len(probed) == 0 {
		return nil
	}

	found, err := c.Sample(ctx, table, ids)
	for i := range found {
		probed[i].found.add(&found[i])
	}
	return err
}

// sum estimates the number of messages that have one of the statuses, and its margin of error.
func (all sample) sum(statuses storage.StatusSet) (n, margin int64) {
	var sum, variance float64
	for i := range all {
		s := &all[i]
		var hits int64
		for _, status := range countedStatuses() {
			found := *s.found.number(status)
			reliable := found >= minHits || s.probes == s.width
			if statuses.Has(status) && reliable {
				hits += found
			}
		}

		if hits > 0 {
			sum += float64(hits) * s.weight()
			variance += s.variance(hits)
		}
	}
	return int64(math.Round(sum)), int64(marginErrors * math.Sqrt(variance))
}

// estimate raises the counted numbers to those that the sample shows.
func (all sample) estimate(counted *tableCount) tableCount {
	out := *counted
	var raised storage.StatusSet
	for _, status := range countedStatuses() {
		n, margin := all.sum(storage.SetOf(status))
		have := out.number(status)
		// A count that seemed complete is raised only if the sample exceeds it by more than the
		// margin of error. That happens, for example, if many expired leases lie beyond the rows
		// that were counted.
		exceedsPartial := counted.partial.Has(status) && n > *have
		clearlyExceeds := n-margin > *have
		if exceedsPartial || clearlyExceeds {
			*have = n
			raised |= storage.SetOf(status)
		}
	}

	for i := range all {
		out.addSeen(&all[i].found)
	}

	_, margin := all.sum(raised)
	out.partial |= raised
	out.margin = min(margin, out.total()-counted.total())
	return out
}

// addSeen includes the times of sampled messages, and keeps their statuses from being zero if they
// had too few hits for an estimate.
func (n *tableCount) addSeen(found *Tally) {
	n.addTimes(found)
	for _, status := range countedStatuses() {
		if have := n.number(status); *have == 0 && *found.number(status) > 0 {
			*have = 1
			n.partial |= storage.SetOf(status)
		}
	}
}

// missed returns the number of messages that the probes of one stratum may have missed.
func (all sample) missed() (n int64) {
	for i := range all {
		if s := &all[i]; s.probes < s.width {
			n = max(n, int64(minHits*s.weight()))
		}
	}
	return n
}

// high returns the high end of an estimate's total.
func (all sample) high(estimate *tableCount) int64 {
	_, margin := all.sum(storage.SetOf(countedStatuses()...))
	return estimate.total() + margin + all.missed()
}

// conclusive reports whether an estimate is precise, and large against what the probes may have
// missed.
func (all sample) conclusive(estimate *tableCount) bool {
	return max(all.missed(), estimate.margin) <= estimate.total()/4
}
