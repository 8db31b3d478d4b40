package postgres

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxWaitingCursors is the number of priorities for which a group remembers where its waiting
// members start.
const maxWaitingCursors = 8

// groupBounds says where the scans of a group's members start, so that they skip the index entries
// of earlier members, which an old snapshot preserves. A zero bound skips nothing.
//
// The bounds change only under the group's lock. A transaction that adds members lowers them after
// it has taken that lock, so another may raise them past members that it cannot see yet.
type groupBounds struct {
	// unclaimed is a position that no unclaimed member precedes.
	unclaimed int64
	// deferred is a ready time that no deferred member precedes.
	deferred time.Time
	// waiting holds points that no waiting member of the same priority precedes.
	waiting []storage.ScanCursor
}

// lower makes the bounds include the waiting and deferred members that are ready at since or later.
// It reports whether they have changed.
func (b *groupBounds) lower(since time.Time) (changed bool) {
	if since.Before(b.deferred) {
		b.deferred = since
		changed = true
	}

	for i, c := range b.waiting {
		skipsTies := since.Equal(c.ReadyTime) && c.Position != 0
		if since.Before(c.ReadyTime) || skipsTies {
			b.waiting[i] = storage.ScanCursor{Priority: c.Priority, ReadyTime: since}
			changed = true
		}
	}
	return changed
}

// include makes the bounds include a member after its move, and reports whether they have changed.
func (b *groupBounds) include(m core.Move) (changed bool) {
	if m.To != core.PlaceAdmitted {
		return b.lower(m.ReadyTime)
	}
	changed = m.ID < b.unclaimed
	b.unclaimed = min(b.unclaimed, m.ID)
	return changed
}

// advance raises the bounds to the first members that were read of g.
func (b *groupBounds) advance(g *group) {
	switch {
	case g.firstUnclaimed != 0:
		b.unclaimed = g.firstUnclaimed
	case g.Limit.MaxClaimsPerSecond > 0 && len(g.Waiting) > 0:
		b.unclaimed = g.Waiting[0].ID // there is no unclaimed member, so any bound holds
	}

	b.deferred = g.Now
	if len(g.Deferred) > 0 {
		b.deferred = core.Earlier(g.Now, g.Deferred[0].ReadyTime)
	}

	var cursors []storage.ScanCursor
	add := func(c storage.ScanCursor) {
		known := slices.ContainsFunc(cursors, func(o storage.ScanCursor) bool { return o.Priority == c.Priority })
		if !known && len(cursors) < maxWaitingCursors {
			cursors = append(cursors, c)
		}
	}
	for _, m := range g.Waiting {
		add(storage.ScanCursor{Priority: m.Priority, ReadyTime: m.ReadyTime, Position: m.ID})
	}
	for _, c := range b.waiting {
		add(c)
	}
	b.waiting = cursors
}

// storedSegment is an element of the first_waiting column, which divides the priorities as
// segmentsOf does. A segment with a ready time has a single priority.
type storedSegment struct {
	Highest   int32     `json:"highest"`
	Lowest    int32     `json:"lowest"`
	ReadyTime time.Time `json:"ready_time,omitzero"`
	Position  int64     `json:"position,omitempty"`
}

func encodeCursors(cursors []storage.ScanCursor) string {
	if len(cursors) == 0 {
		return ""
	}

	g := segmentsOf(cursors)
	stored := make([]storedSegment, len(g.Highest))
	for i := range stored {
		stored[i] = storedSegment{Highest: g.Highest[i], Lowest: g.Lowest[i], ReadyTime: g.FromTimes[i].UTC(), Position: g.FromPositions[i]}
	}

	data, _ := json.Marshal(stored) // fails only for a year after 9999, and "" is no bound
	return string(data)
}

func decodeCursors(text string) (cursors []storage.ScanCursor) {
	if text == "" {
		return nil
	}
	var stored []storedSegment
	_ = json.Unmarshal([]byte(text), &stored) // only encodeCursors produces the text
	for _, s := range stored {
		if !s.ReadyTime.IsZero() {
			cursors = append(cursors, storage.ScanCursor{Priority: s.Highest, ReadyTime: s.ReadyTime, Position: s.Position})
		}
	}
	return cursors
}
