package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
)

// This file holds the rules that diagnose a queue from its recent history. They read only their
// arguments, so every replica reaches the same result.

const (
	// sustained is how long failures must continue to be a problem. A shorter burst is not.
	sustained = time.Minute
	// Recurring events are at most maxGap apart, which covers the 5 minutes for which Kubernetes
	// delays a restart. Their gaps differ by at most maxGapRatio, or else they are separate bursts.
	maxGap, maxGapRatio = 6 * time.Minute, 4
	// failingShare is the lowest share of failed attempts that is a problem.
	failingShare = 0.2
	// fewAttempts is the number of attempts with one outcome that is more than chance.
	fewAttempts = 3
	// manyReleases per minute are worth reporting, and as many per completion are a problem.
	manyReleases = 10
	// recovery is how long attempts must succeed before a failing queue is healthy again.
	recovery = 45 * time.Second
	// A backlog is growing if it grew in each of growthMinutes minutes, and in total by minGrowth
	// messages and by growthShare of those that arrived.
	growthMinutes = 3
	minGrowth     = 5
	growthShare   = 0.05
)

// from returns the part of h that begins with point i.
func from(h history.Series, i int) history.Series {
	h.Start = h.Start.Add(time.Duration(i) * h.Step)
	h.Points = h.Points[i:]
	return h
}

func length(h history.Series) time.Duration { return h.End.Sub(h.Start).Round(time.Second) }

// lastIndex returns the index of the last matching point before end, or -1.
func lastIndex(h history.Series, end int, match func(*history.Point) bool) int {
	for end--; end >= 0 && !match(&h.Points[end]); {
		end--
	}
	return max(end, -1)
}

// recurring reports whether matching points keep occurring: there are three of them, spread over the
// sustained period or more, and the next is not overdue. The period adapts to the traffic, so the
// rule holds for a thousand events a second and for one every few minutes. It returns the indexes
// of the first and last of the three, or else the result of [sporadic].
func recurring(h history.Series, match func(*history.Point) bool) (first, last int, ok bool) {
	if len(h.Points) == 0 {
		return 0, 0, false
	}
	apart := int(sustained / 2 / h.Step)
	last = lastIndex(h, len(h.Points), match)
	middle := lastIndex(h, last+1-apart, match)
	first = lastIndex(h, middle+1-apart, match)
	short := min(last-middle, middle-first)
	long := max(last-middle, middle-first)
	overdue := len(h.Points)-1-last > last-first
	if first >= 0 && !overdue && long <= maxGapRatio*short && time.Duration(long)*h.Step <= maxGap {
		return first, last, true
	}
	first, ok = sporadic(h, last, match)
	return first, last, ok
}

// sporadic reports whether matching points have resumed after three pauses, and the current pause is
// not much longer than those. Random events would otherwise be a problem only while their latest gaps
// happen to be alike.
func sporadic(h history.Series, last int, match func(*history.Point) bool) (first int, ok bool) {
	pauses := 0
	longest := 0
	limit := int(maxGap / h.Step)
	first = last
	for i := lastIndex(h, last, match); i >= 0 && first-i <= limit; i = lastIndex(h, i, match) {
		if time.Duration(first-i)*h.Step >= sustained {
			pauses++
			longest = max(longest, first-i)
		}
		first = i
	}
	return first, pauses >= 3 && len(h.Points)-1-last <= min(2*longest, limit)
}

func mostlyFails(p *history.Point) bool {
	return p.Failed > 0 && float64(p.Failed) >= failingShare*float64(p.Failed+p.Completed)
}

// leavesRetries reports whether some of the failures in sum have not been retried yet. If no message
// has ended, the retries in sum may be those of earlier failures.
func leavesRetries(sum *history.Point) bool {
	removed := sum.Dead - min(0, sum.Adjusted)
	return sum.Failed > sum.Retried+removed || sum.Completed+removed == 0
}

// failingOften returns the part of h in which a large share of the attempts failed, if they still do.
func failingOften(h history.Series) (history.Series, bool) {
	first, last, ok := recurring(h, mostlyFails)
	if !ok {
		return h, false
	}
	all := from(h, first).Total()
	after := from(h, last+1)
	// One success is enough to end a period in which every attempt failed.
	successes := after.Total().Completed
	recovered := length(after) >= recovery && successes > 0 && (successes >= fewAttempts || successes == all.Completed)
	return from(h, first), !recovered && mostlyFails(&all)
}

// failingLast returns the failures since the last success, if they began a sustained period ago and
// either go on or have left messages waiting for a retry. delayed reports that the queue has
// delayed messages, and retrying that one of them has been failing for the sustained period.
func failingLast(h history.Series, delayed, retrying bool) (history.Series, bool) {
	last := lastIndex(h, len(h.Points), func(p *history.Point) bool { return p.Failed+p.Completed > 0 })
	if last < 0 || !mostlyFails(&h.Points[last]) {
		return history.Series{}, last < 0 && retrying // a backoff can outlast the history
	}
	first := min(last, 1+lastIndex(h, last+1, func(p *history.Point) bool { return p.Completed > 0 }))
	first += slices.IndexFunc(h.Points[first:], func(p history.Point) bool { return p.Failed > 0 })
	sum := from(h, first).Total()
	span := time.Duration(last-first) * h.Step
	continues := sum.Failed >= fewAttempts && span >= sustained && length(from(h, last+1)) <= min(span, maxGap)
	backedOff := retrying || (delayed && sum.Failed > 1 && sum.Failed-sum.Dead > sum.Completed && leavesRetries(&sum))
	lasted := length(from(h, first+1)) >= sustained || (retrying && h.Total().Completed == 0)
	return from(h, first), continues || (backedOff && lasted)
}

// growth returns the sum of the last growthMinutes of h, if the backlog grew throughout.
func growth(h history.Series) (sum history.Point, ok bool) {
	if h = h.Written(); len(h.Points) == 0 {
		return sum, false
	}
	for minutes := range growthMinutes {
		later := sum
		if sum = h.Last(time.Duration(minutes+1) * time.Minute).Total(); sum.Growth() <= later.Growth() {
			return sum, false
		}
	}
	return sum, sum.Growth() >= max(minGrowth, int64(growthShare*float64(sum.Enqueued)))
}

// explainFailures reports attempts that keep failing or being lost.
func (d *diagnosis) explainFailures() {
	h, failing := failingOften(d.recent)
	if !failing {
		h, failing = failingLast(d.recent, d.delayed, d.retrying)
	}
	if failing {
		sum := h.Total()
		text := "All messages are delayed, and some are waiting to retry a failed attempt."
		if sum.Failed > 0 {
			text = fmt.Sprintf("In the last %v, %d of %s failed.", length(h), sum.Failed, english.Plural(int(sum.Failed+sum.Completed), "attempt", ""))
		}
		d.add(QueueFinding{Cause: api.CauseHighFailureRate, Problem: true, Command: d.command("messages list")},
			"%s%s", text, naming("The main error is", sum.Errors.Top(), d.retryError))
	}
	if first, _, ok := recurring(d.recent, newLosses(d.recent)); ok {
		h = from(d.recent, first)
		sum := h.Total()
		d.add(QueueFinding{Cause: api.CauseWorkerCrashLooping, Problem: true, Command: d.command("messages list --state=processing")},
			"In the last %v, workers lost %d claims, because leases expired or streams broke.%s Look for crashes, pauses and hung handlers. "+
				"A message with many attempts may be the cause.",
			length(h), sum.Lost, cmp.Or(naming("The worker that lost most is", sum.Workers.Top()), naming("The latest was", d.lostBy)))
	}
}

// newLosses matches the points of h that show another crash. An expired first attempt is counted
// when it is claimed again, so those of one crash can span many points. They precede the other
// messages (C9), so a run of them without another claim counts once.
func newLosses(h history.Series) func(*history.Point) bool {
	matches := map[*history.Point]bool{}
	inRun := false
	for i := range h.Points {
		p := &h.Points[i]
		others := p.Claimed > p.Reclaimed
		matches[p] = p.Lost > p.Reclaimed || (p.Reclaimed > 0 && !inRun)
		inRun = (inRun || p.Reclaimed > 0) && !others
	}
	return func(p *history.Point) bool { return matches[p] }
}

// explainReleases reports messages that workers keep giving back. Handlers may postpone messages on
// purpose, so this is a problem only if little else happens.
func (d *diagnosis) explainReleases() {
	h := d.recent.Last(sustained)
	_, _, stuck := recurring(d.recent, func(p *history.Point) bool { return p.Released > manyReleases*p.Completed })
	if sum := h.Total(); sum.Released >= manyReleases && (stuck || d.delayed) && !d.hasFault(api.CauseDestinationFailing) {
		d.add(QueueFinding{Cause: api.CauseRepeatedReleases, Problem: stuck, Command: d.command("messages list")},
			"In the last %v, workers released %d claims and completed %d. Look for a busy advisory lock, a handler that snoozes, or crash isolation after a crash loop.",
			length(h), sum.Released, sum.Completed)
	}
}

// explainGrowth reports a growing backlog. Messages that are only scheduled for later are no backlog.
func (d *diagnosis) explainGrowth() {
	waiting := d.blocked || (d.Ready > 0 && d.since(d.OldestReady.ReadyTime) > NormalWait)
	if sum, ok := growth(d.recent); ok && waiting && d.undelayed >= sum.Growth()/2 && !d.queue.Paused {
		d.add(QueueFinding{Cause: api.CauseBacklogGrowing, Problem: true, Command: d.command("workers list")},
			"The backlog has grown by %d messages in the last %d minutes, in which %d arrived and %d finished.",
			sum.Growth(), growthMinutes, sum.Enqueued, sum.Completed+sum.Dead)
	}
}

// naming returns a sentence that quotes the first of names that is set, or "" if none is.
func naming(lead string, names ...string) string {
	if name := cmp.Or(names...); name != "" {
		return fmt.Sprintf(" %s %s.", lead, quoteText(name, maxQuoted))
	}
	return ""
}
