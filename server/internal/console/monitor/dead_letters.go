package monitor

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/storage"
)

const (
	// DeadLetterSample is the maximum number of dead letters that [Monitor.DeadLetters] examines.
	DeadLetterSample = 1000
	// maxDeadLetterGroups limits the groups that are returned for one queue.
	maxDeadLetterGroups = 20
	// maxPatternRunes limits how much of an error's first line is used to group dead letters.
	maxPatternRunes = 200
)

// DeadLetters groups a queue's newest dead letters by cause.
type DeadLetters struct {
	// Groups holds up to 20 groups, largest first. Callers must not modify it.
	Groups []DeadLetterGroup
	// Sampled is the number of dead letters that were examined, at most [DeadLetterSample].
	Sampled int
	// Partial reports that the groups may not cover all dead letters.
	Partial bool
	// Loading reports that no result is available yet, because the dead letters are still being
	// read.
	Loading bool

	loaded bool
}

// DeadLetterGroup describes dead letters with the same reason, reason code and kind of error.
type DeadLetterGroup struct {
	Reason storage.DeadReason
	Code   string
	// Error is the first line of the messages' last error, truncated to 200 characters. If that
	// line differs between the messages, "…" replaces each double-quoted value and each word that
	// contains a digit or "@". An HTTP status, as in "status 503", is kept.
	Error string
	// Count is the number of sampled messages in the group.
	Count int
	// Filter matches every message of the group. It can also match messages of other groups,
	// because it checks only a substring of the error and ignores an empty Code. Overlap is the
	// number of sampled messages outside the group that Filter matches.
	Filter  broker.Filter
	Overlap int
	// LatestID identifies the group's message that died last. Latest is the time at which it died.
	LatestID string
	Latest   time.Time
}

// DeadLetters groups the newest dead letters of an existing queue.
func (m *Monitor) DeadLetters(ctx context.Context, c broker.Caller, queue string) (DeadLetters, error) {
	q, err := m.broker.GetQueue(ctx, c, queue)
	if err != nil {
		return DeadLetters{}, err
	}
	samples, err := m.deadLetters.Recent(ctx, queueKey{q.ID, q.Name})
	if err != nil {
		return DeadLetters{}, err
	}
	samples[0].Loading = !samples[0].loaded
	return samples[0], nil
}

// sampleDeadLetters reads and groups a queue's newest dead letters for the m.deadLetters cache.
// It also returns the number of messages that it read.
func (m *Monitor) sampleDeadLetters(ctx context.Context, key queueKey) (DeadLetters, int64, error) {
	m.loads <- struct{}{}
	defer func() { <-m.loads }()
	ms, next, err := m.broker.ListMessages(ctx, m.self, broker.ListRequest{
		Queue: key.name, Filter: broker.Filter{States: []storage.State{storage.StateDead}}, Page: broker.Page{Size: DeadLetterSample},
	})
	groups := groupDeadLetters(ms)
	return DeadLetters{Groups: groups, Sampled: len(ms), Partial: next != "" || len(groups) == maxDeadLetterGroups, loaded: true}, int64(len(ms)), err
}

func groupDeadLetters(ms []storage.Message) []DeadLetterGroup {
	type cause struct {
		reason        storage.DeadReason
		code, pattern string
	}
	var groups []DeadLetterGroup
	index := map[cause]int{}
	for i := range ms {
		m := &ms[i]
		line, _, _ := strings.Cut(m.LastError, "\n")
		if runes := []rune(line); len(runes) > maxPatternRunes {
			line = string(runes[:maxPatternRunes]) + "…"
		}
		key := cause{m.DeadReason, m.ReasonCode, broker.ErrorPattern(line)}
		if _, ok := index[key]; !ok {
			index[key] = len(groups)
			groups = append(groups, DeadLetterGroup{Reason: key.reason, Code: key.code, Error: line, Filter: causeFilter(m, key.pattern)})
		}
		g := &groups[index[key]]
		g.Count++
		if g.Error != line {
			g.Error = key.pattern
		}
		if m.FinishTime.After(g.Latest) {
			g.Latest = m.FinishTime
			g.LatestID = wireid.Message(m.Ref)
		}
	}
	slices.SortStableFunc(groups, func(a, b DeadLetterGroup) int { return cmp.Compare(b.Count, a.Count) })
	groups = slices.Clone(groups[:min(len(groups), maxDeadLetterGroups)])
	for i := range groups {
		g := &groups[i]
		g.Overlap = -g.Count
		for k := range ms {
			if m := &ms[k]; m.DeadReason == g.Reason && (g.Code == "" || m.ReasonCode == g.Code) && strings.Contains(m.LastError, g.Filter.ErrorContains) {
				g.Overlap++
			}
		}
	}
	return groups
}

// causeFilter returns a filter for dead letters with the same reason and reason code as m. pattern
// is a result of broker.ErrorPattern. The filter also requires the error to contain the longest part of
// pattern that has no "…" placeholder.
func causeFilter(m *storage.Message, pattern string) broker.Filter {
	f := broker.Filter{States: []storage.State{storage.StateDead}, DeadReasons: []storage.DeadReason{m.DeadReason}}
	if m.ReasonCode != "" {
		f.ReasonCodes = []string{m.ReasonCode}
	}
	f.ErrorContains = strings.TrimSpace(slices.MaxFunc(strings.Split(pattern, "…"), func(a, b string) int { return cmp.Compare(len(a), len(b)) }))
	return f
}
