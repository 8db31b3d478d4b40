package monitor

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	// maxExamined limits the dead letters that are grouped for one queue.
	maxExamined = 1_000_000
	// deadLetterPage is the number of dead letters that are read at once.
	deadLetterPage = 1000
	// maxDeadLetterGroups limits the groups that are returned for one queue.
	maxDeadLetterGroups = 20
	// maxCountedGroups limits the groups that are kept in memory from one page to the next.
	maxCountedGroups = 5000
)

// DeadLetters groups a queue's dead letters by cause.
type DeadLetters struct {
	// Groups holds up to 20 groups, largest first. Callers must not modify it.
	Groups []DeadLetterGroup
	// Examined is the number of dead letters that were read: all of them, or the newest million.
	Examined int
	// Partial reports that the groups do not cover all dead letters.
	Partial bool
	// Undercounted reports that a group may have more messages than its Count, because the queue
	// has too many dead letters or groups.
	Undercounted bool
	// Loading reports that no result is available yet, because the dead letters are still being
	// read.
	Loading bool

	loaded bool
}

// DeadLetterGroup describes the dead letters of one error group.
type DeadLetterGroup struct {
	// ErrorGroup selects exactly these messages when it is used in a [api.Filter].
	storage.ErrorGroup

	// Error is the first line of the messages' last error, or Pattern if that line differs between
	// the messages.
	Error string
	Count int
	// LatestID identifies the group's message that died last. Latest is the time at which it died.
	LatestID string
	Latest   time.Time
}

// DeadLetters groups the dead letters of an existing queue.
func (m *Monitor) DeadLetters(ctx context.Context, c access.Caller, queue string) (DeadLetters, error) {
	q, err := m.admin.GetQueue(ctx, c, queue)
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

// loadDeadLetters reads and groups a queue's dead letters for the m.deadLetters cache. It also
// returns the number of messages that it read.
func (m *Monitor) loadDeadLetters(ctx context.Context, key queueKey) (DeadLetters, int64, error) {
	out := DeadLetters{loaded: true}
	for token := ""; ; {
		ms, next, err := m.listDeadLetters(ctx, key.name, token)
		if err != nil {
			return DeadLetters{}, 0, err
		}
		out.add(ms)
		if next == "" {
			break
		}
		if out.Examined >= maxExamined {
			out.Undercounted = true
			break
		}
		token = next
	}
	out.Partial = out.Undercounted || len(out.Groups) > maxDeadLetterGroups
	out.Groups = slices.Clone(out.Groups[:min(len(out.Groups), maxDeadLetterGroups)])
	return out, int64(out.Examined), nil
}

// listDeadLetters holds m.loads for one page only, so that a large queue does not delay other loads.
func (m *Monitor) listDeadLetters(ctx context.Context, queue, token string) ([]storage.Message, string, error) {
	m.loads <- struct{}{}
	defer func() { <-m.loads }()
	return m.admin.ListMessages(ctx, m.self, admin.ListRequest{
		Queue:  queue,
		Filter: api.Filter{States: []storage.State{storage.StateDead}},
		Page:   api.Page{Size: deadLetterPage, Token: token},
	})
}

// add counts ms in d.Groups, and forgets the smallest groups if there are too many.
func (d *DeadLetters) add(ms []storage.Message) {
	index := make(map[storage.ErrorGroup]int, len(d.Groups))
	for i := range d.Groups {
		index[d.Groups[i].ErrorGroup] = i
	}
	for i := range ms {
		m := &ms[i]
		key := m.ErrorGroup()
		if _, ok := index[key]; !ok {
			index[key] = len(d.Groups)
			d.Groups = append(d.Groups, DeadLetterGroup{ErrorGroup: key, Error: m.ErrorLine()})
		}
		g := &d.Groups[index[key]]
		g.Count++
		if g.Error != m.ErrorLine() {
			g.Error = key.Pattern
		}
		if m.FinishTime.After(g.Latest) {
			g.Latest = m.FinishTime
			g.LatestID = wireid.Message(m.Ref)
		}
	}
	d.Examined += len(ms)
	slices.SortStableFunc(d.Groups, func(a, b DeadLetterGroup) int { return cmp.Compare(b.Count, a.Count) })
	if len(d.Groups) > maxCountedGroups {
		d.Groups = d.Groups[:maxCountedGroups]
		d.Undercounted = true
	}
}
