package dispatch

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// maxCursors limits the cursors per queue. Above the limit, the least recently used cursor is
	// evicted, and scans read its priority from the start of the ready set.
	maxCursors = 32
	maxPins    = 1000
	// pinTTL is how long scans keep starting at a message whose lease expired. One scan is not
	// enough, because the row may be briefly locked. The pin must expire, because another replica
	// may have renewed or claimed the message.
	pinTTL = 3 * time.Second
	// A message is committed some time after its ready time is assigned, so cursors stay at least
	// minCursorLag behind the database clock. To find slower commits that are not announced, one
	// scan per lookbackInterval (a lookback) starts lookbackMargin earlier. Doing so on every scan
	// would be too slow while an old snapshot retains obsolete row versions.
	minCursorLag     = 50 * time.Millisecond
	lookbackMargin   = 2 * time.Second
	lookbackInterval = 500 * time.Millisecond
	// cursorTTL is how long the cursors of an idle queue are kept. Ready probes do not run on idle
	// queues, so older cursors cannot be trusted (W7).
	cursorTTL = 20 * time.Second
)

// sortKey orders the messages of one priority: by ready time (database clock, in microseconds),
// then by position.
type sortKey struct{ ready, position int64 }

func (p sortKey) before(o sortKey) bool {
	return p.ready < o.ready || p.ready == o.ready && p.position < o.position
}

func (p sortKey) min(o sortKey) sortKey {
	if o.before(p) {
		return o
	}
	return p
}

func keyAt(t time.Time) sortKey { return sortKey{ready: t.UnixMicro()} }

func keyOf(m *storage.Message) sortKey {
	return sortKey{ready: m.ReadyTime.UnixMicro(), position: m.Ref.Position}
}

// cursors holds a queue's scan cursors, one per priority. A scan starts at the cursor, which skips
// leased rows and obsolete row versions (C12).
//
// When a message becomes claimable behind a cursor, its announcement rewinds the cursor. The ready
// probe finds messages that were not announced (W7). All methods require queue.mu.
type cursors struct {
	byPriority map[int32]*cursor
	scanCount  uint64
	// due is the cursor for delayed messages: the ready time from which a scan searches for elapsed
	// delays. It is zero if unknown.
	due time.Time
	// pins holds the messages whose lease recently expired, by position. Scans start no later than
	// these messages; see pinTTL.
	pins         map[int64]pin
	lastLookback time.Time // database time
	nextLookback time.Time // local time
	inLookback   bool      // the running scan starts lookbackMargin early
	// claim collects the rewinds that arrive during a scan, and probe those that arrive during a
	// ready probe.
	claim, probe *pendingRewind
}

type cursor struct {
	sortKey

	lastUsed uint64 // cursors.scanCount when a message of this priority was last claimed
}

type pin struct {
	priority int32
	sortKey  sortKey
	until    time.Time // local time
}

// pendingRewind collects the cursor rewinds that arrive while a scan or ready probe is running.
// That statement may not have seen the messages that caused the rewinds, so its result must not
// advance a cursor past them.
type pendingRewind struct {
	all        *sortKey
	byPriority map[int32]sortKey
	due        time.Time // earliest ready time of a delayed message, or zero
}

func (s *pendingRewind) rewind(priority int32, p sortKey) {
	if s == nil {
		return
	}
	if old, ok := s.byPriority[priority]; ok {
		p = p.min(old)
	}
	if s.byPriority == nil {
		s.byPriority = map[int32]sortKey{}
	}
	s.byPriority[priority] = p
}

func (s *pendingRewind) rewindAll(p sortKey) {
	if s == nil {
		return
	}
	if s.all != nil {
		p = p.min(*s.all)
	}
	s.all = &p
}

// clamp returns the proposed cursor p or, if earlier, the point to which its priority was rewound.
func (s *pendingRewind) clamp(priority int32, p sortKey) sortKey {
	if s == nil {
		return p
	}
	if s.all != nil {
		p = p.min(*s.all)
	}
	if low, ok := s.byPriority[priority]; ok {
		p = p.min(low)
	}
	return p
}

// reset discards all cursors. It also stops a running probe from creating any, since that probe
// covers only the range behind the old cursors.
func (c *cursors) reset() {
	c.byPriority, c.pins, c.due, c.lastLookback, c.probe = nil, nil, time.Time{}, time.Time{}, nil
}

func (c *cursors) known() bool { return len(c.byPriority) > 0 }

// rewind moves one priority's cursor back to p.
func (c *cursors) rewind(priority int32, p sortKey) {
	if old := c.byPriority[priority]; old != nil {
		old.sortKey = old.min(p)
	}
	c.claim.rewind(priority, p)
	c.probe.rewind(priority, p)
}

// rewindDue moves the delayed-message cursor back to the given ready time.
func (c *cursors) rewindDue(ready time.Time) {
	if ready.Before(c.due) {
		c.due = ready
	}
	if c.claim != nil {
		c.claim.due = earliest(c.claim.due, ready)
	}
}

// rewindAll moves every cursor back to the given ready time.
func (c *cursors) rewindAll(ready time.Time) {
	p := keyAt(ready)
	for _, old := range c.byPriority {
		old.sortKey = old.min(p)
	}
	c.rewindDue(ready)
	c.claim.rewindAll(p)
	c.probe.rewindAll(p)
}

// hides reports whether any cursor has passed the given ready time.
func (c *cursors) hides(ready time.Time) bool {
	if ready.Before(c.due) {
		return true
	}
	p := keyAt(ready)
	for _, cur := range c.byPriority {
		if p.before(cur.sortKey) {
			return true
		}
	}
	return false
}

// pin rewinds to a message and keeps scans starting there until it is claimed or the pin expires. A
// single rewind would miss a row that is briefly locked.
func (c *cursors) pin(position int64, priority int32, p sortKey, until time.Time) {
	c.rewind(priority, p)
	if len(c.pins) >= maxPins {
		return
	}
	if c.pins == nil {
		c.pins = map[int64]pin{}
	}
	c.pins[position] = pin{priority, p, until}
}

func (c *cursors) unpin(position int64) { delete(c.pins, position) }

// snapshot returns a copy of the cursors, each moved back to the earliest pinned message of its
// priority. The result is never nil, because storage treats nil as "cursors are not in use".
func (c *cursors) snapshot(now time.Time) []storage.ScanCursor {
	low := map[int32]sortKey{}
	for position, s := range c.pins {
		if !s.until.After(now) {
			delete(c.pins, position)
			continue
		}
		if old, ok := low[s.priority]; ok {
			s.sortKey = s.sortKey.min(old)
		}
		low[s.priority] = s.sortKey
	}
	out := make([]storage.ScanCursor, 0, len(c.byPriority))
	for priority, cur := range c.byPriority {
		p := cur.sortKey
		if s, ok := low[priority]; ok {
			p = p.min(s)
		}
		out = append(out, storage.ScanCursor{Priority: priority, ReadyTime: time.UnixMicro(p.ready).UTC(), Position: p.position})
	}
	return out
}

// begin marks the start of a scan and returns the cursors for it. Once per lookbackInterval, it
// returns earlier cursors to find messages that committed late. While notifications are arriving,
// this applies only to the delayed-message cursor, because other replicas announce all other
// messages.
func (c *cursors) begin(now time.Time, listening bool) (from []storage.ScanCursor, due time.Time) {
	c.claim = &pendingRewind{}
	from, due = c.snapshot(now), c.due
	if c.inLookback = !now.Before(c.nextLookback); !c.inLookback {
		return from, due
	}
	c.nextLookback = now.Add(lookbackInterval)
	if c.lastLookback.IsZero() {
		return from, due
	}
	low := c.lastLookback.Add(-lookbackMargin)
	if low.Before(due) {
		due = low
	}
	for i := range from {
		if !listening && low.Before(from[i].ReadyTime) {
			from[i].ReadyTime, from[i].Position = low, 0
		}
	}
	return from, due
}

func (c *cursors) beginProbe() { c.probe = &pendingRewind{} }

// end advances the cursors past the last message that a scan claimed, because every earlier message
// was claimed or unavailable. The cursors stay at least minCursorLag behind the database clock.
func (c *cursors) end(res storage.ClaimResult) {
	pending := c.claim
	c.claim = nil
	if c.inLookback || c.lastLookback.IsZero() {
		c.lastLookback = res.Now
	}
	limit := keyAt(res.Now.Add(-minCursorLag))
	if limit := res.Now.Add(-minCursorLag); res.DueEnd || limit.Before(c.due) {
		c.due = limit
		if pending != nil && !pending.due.IsZero() && pending.due.Before(limit) {
			c.due = pending.due
		}
	}
	c.scanCount++
	var last *storage.Message
	for _, call := range res.Calls {
		if call.Status != storage.ClaimServed {
			continue
		}
		for i := range call.Messages {
			m := &call.Messages[i].Message
			c.unpin(m.Ref.Position)
			c.touch(m.Priority)
			if last == nil || sortsAfter(m, last) {
				last = m
			}
		}
	}
	if res.End && c.byPriority[0] == nil {
		// Create a cursor for the default priority even if other replicas claim all its messages.
		c.touch(0)
	}
	for priority, cur := range c.byPriority {
		p := cur.sortKey
		switch {
		case res.End, last != nil && priority > last.Priority:
			p = limit
		case last != nil && priority == last.Priority:
			p = keyOf(last)
			p.position++
		}
		if p.before(cur.sortKey) {
			p = cur.sortKey // the last message was a pinned one, behind the cursor
		}
		cur.sortKey = pending.clamp(priority, p.min(limit))
	}
}

// sortsAfter reports whether m follows o in claim order.
func sortsAfter(m, o *storage.Message) bool {
	if m.Priority != o.Priority {
		return m.Priority < o.Priority
	}
	return keyOf(o).before(keyOf(m))
}

// touch marks a priority's cursor as recently used, creating it at the start of the index if
// needed.
func (c *cursors) touch(priority int32) {
	cur := c.byPriority[priority]
	if cur == nil {
		if c.byPriority == nil {
			c.byPriority = map[int32]*cursor{}
		}
		cur = &cursor{}
		c.byPriority[priority] = cur
	}
	cur.lastUsed = c.scanCount
	if len(c.byPriority) <= maxCursors {
		return
	}
	oldest := priority
	for p, o := range c.byPriority {
		if o.lastUsed < c.byPriority[oldest].lastUsed {
			oldest = p
		}
	}
	if oldest != priority {
		delete(c.byPriority, oldest)
		return
	}
	for p := range c.byPriority { // all are equally recent; evict any other
		if p != priority {
			delete(c.byPriority, p)
			return
		}
	}
}

// endProbe rewinds the cursors to the messages that a ready probe found, and reports whether any of
// those messages was behind a cursor. It also creates cursors for priorities that have no claimable
// messages.
func (c *cursors) endProbe(res storage.ProbeReadyResult) (found bool) {
	pending := c.probe
	c.probe = nil
	limit := keyAt(res.Now.Add(-minCursorLag))
	if !res.Due.IsZero() {
		found = res.Due.Before(c.due)
		c.rewindDue(res.Due)
	}
	for _, r := range res.Priorities {
		cur := c.byPriority[r.Priority]
		switch {
		case r.Found:
			p := keyAt(r.ReadyTime)
			p.position = r.Position
			if cur != nil && p.before(cur.sortKey) {
				found = true
			}
			c.rewind(r.Priority, p)
		case cur == nil && pending != nil && len(c.byPriority) < maxCursors:
			c.touch(r.Priority)
			c.byPriority[r.Priority].sortKey = pending.clamp(r.Priority, limit)
		}
	}
	return found
}
