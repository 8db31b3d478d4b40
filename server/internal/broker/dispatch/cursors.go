package dispatch

import (
	"math"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// maxCursors limits the number of scan cursors per queue; each message priority has one. Above
	// the limit, the least recently used cursor is evicted, and scans for that priority start from
	// its first message.
	maxCursors = 32
	maxPins    = 1000
	// pinTTL is how long claim queries keep starting at or before a message whose lease has expired.
	// A single query could miss the message, because queries skip locked rows. The time is limited
	// because this replica may never find the message: another replica may have renewed the lease or
	// claimed the message.
	pinTTL = 3 * time.Second
	// maxDueWait is how long the cursors wait at a due message whose row stays locked. Another
	// replica's scan holds it only briefly, but a row-lock worker can hold it for hours.
	maxDueWait = 3 * time.Second
	// A message is committed some time after its ready time is assigned, so a cursor could pass it
	// before it becomes visible. Cursors therefore stay at least minCursorLag behind the database
	// clock. Rescans catch slower commits.
	minCursorLag = 50 * time.Millisecond
	// cursorTTL is how long the scan cursors of an idle queue are kept. Nothing checks an idle
	// queue for messages that its cursors skipped, so older cursors cannot be trusted (W7).
	cursorTTL = 20 * time.Second
	// A rescan is a scan that starts before the cursors. A short one runs every rescanInterval and
	// starts rescanMargin before the previous rescan. Not every scan does so, because rereading that
	// range is slow while a long-running transaction prevents the cleanup of old row versions. An
	// idle queue also runs long rescans; see queue.delayLongRescan.
	rescanInterval = 500 * time.Millisecond
	rescanMargin   = 2 * time.Second
)

// sortKey orders the messages of one priority: by ready time (database clock, in microseconds),
// then by position in the queue (storage.Ref.Position).
type sortKey struct{ ready, position int64 }

func (p sortKey) before(o sortKey) bool {
	return p.ready < o.ready || (p.ready == o.ready && p.position < o.position)
}

func (p sortKey) min(o sortKey) sortKey {
	if o.before(p) {
		return o
	}
	return p
}

func (p sortKey) max(o sortKey) sortKey {
	if p.before(o) {
		return o
	}
	return p
}

func (p sortKey) time() time.Time { return time.UnixMicro(p.ready).UTC() }

func keyAt(t time.Time) sortKey { return sortKey{ready: t.UnixMicro()} }

func keyOf(m *storage.Message) sortKey {
	return sortKey{ready: m.ReadyTime.UnixMicro(), position: m.Ref.Position}
}

// cursors holds a queue's scan cursors, one per priority. A cursor is the point in the index at
// which the next claim query (a scan) starts. Starting there avoids rereading leased rows and
// obsolete row versions.
//
// A message can become claimable after a cursor has passed it. If the dispatcher is told of the
// message (see Dispatcher.Announce), it moves the cursor back. Otherwise a rescan or the ready
// probe finds the message (W7). All methods must be called with queue.mu held.
type cursors struct {
	byPriority map[int32]*cursor
	scanCount  uint64
	// due and duePosition are the cursor for delayed messages. A scan starts there when it searches
	// for messages whose delay has elapsed. due is zero if unknown.
	due         time.Time
	duePosition int64
	dueWait     dueWait
	// pins holds the messages whose lease recently expired, keyed by position. For pinTTL after the
	// expiry, every scan starts early enough to include them.
	pins     map[int64]pin
	lastScan time.Time // database time of the last scan
	// recent is the ready time at which the next short rescan starts, and rescanAt is the local time
	// at which that rescan is due.
	recent, rescanAt time.Time
	inRescan         bool // the running scan is a rescan
	// unchecked is a lower bound on the ready times of messages that scans may have skipped because
	// their rows were locked. A long rescan starts there.
	//
	// A periodic query, the ready probe, finds the messages that were skipped before it began.
	// unchecked therefore covers only the scans since the last completed probe began, and is the
	// earliest of their starting points. nextUnchecked is the same bound for the scans since the
	// running probe began. It replaces unchecked when that probe completes.
	unchecked, nextUnchecked time.Time
	// scanRewind and probeRewind are the earliest points to which any cursor was moved back since
	// the running scan and the running ready probe began. Those queries may have missed the newly
	// claimable messages, so their results must not advance a cursor past these points.
	scanRewind, probeRewind sortKey
	probeValid              bool // the cursors have not been discarded since the probe began
}

type cursor struct {
	sortKey

	lastUsed uint64 // cursors.scanCount when a message of this priority was last claimed
}

type pin struct {
	priority int32
	sortKey  sortKey
	until    time.Time // local time at which the pin expires
}

// dueWait limits the time for which the cursors wait at one locked due message.
type dueWait struct {
	awaited   sortKey
	since     time.Time // database time of the first scan that reported awaited
	abandoned sortKey   // the cursors no longer wait at or before this point
}

// expired reports whether the cursors may pass the due message at p. A scan at database time now
// has found that message, and left no due messages except locked ones.
func (w *dueWait) expired(p sortKey, now time.Time) bool {
	switch {
	case !w.abandoned.before(p):
	case p != w.awaited:
		w.awaited = p
		w.since = now
	case now.Sub(w.since) >= maxDueWait:
		w.abandoned = p
	}
	return !w.abandoned.before(p)
}

// reset discards all cursors. It also stops a running ready probe (see maybeProbe) from creating
// new ones. That probe searches only up to the discarded cursors, so a cursor created from its
// result could skip claimable messages that it never examined.
func (c *cursors) reset() {
	c.byPriority = nil
	c.pins = nil
	c.due = time.Time{}
	c.duePosition = 0
	c.dueWait = dueWait{}
	c.recent = time.Time{}
	c.probeValid = false
}

func (c *cursors) known() bool { return len(c.byPriority) > 0 }

// rewind moves one priority's cursor back to p.
func (c *cursors) rewind(priority int32, p sortKey) {
	if old := c.byPriority[priority]; old != nil {
		old.sortKey = old.min(p)
	}
	c.noteRewind(p)
}

func (c *cursors) noteRewind(p sortKey) {
	c.scanRewind = c.scanRewind.min(p)
	c.probeRewind = c.probeRewind.min(p)
}

func (c *cursors) dueKey() sortKey { return sortKey{c.due.UnixMicro(), c.duePosition} }

func (c *cursors) setDue(p sortKey) {
	c.due = p.time()
	c.duePosition = p.position
}

// rewindDue moves the delayed-message cursor back to the given ready time.
func (c *cursors) rewindDue(ready time.Time) {
	c.setDue(c.dueKey().min(keyAt(ready)))
	c.noteRewind(keyAt(ready))
}

// rewindAll moves every cursor back to the given ready time.
func (c *cursors) rewindAll(ready time.Time) { c.rewindTo(keyAt(ready)) }

// rewindTo moves every cursor back to p.
func (c *cursors) rewindTo(p sortKey) {
	for _, old := range c.byPriority {
		old.sortKey = old.min(p)
	}
	c.setDue(c.dueKey().min(p))
	c.noteRewind(p)
}

// pin moves a cursor back to the message at p. Scans keep starting there until the message is
// claimed or the until time passes, because a single scan would miss a briefly locked row. If
// maxPins messages are already pinned, pin only moves the cursor back.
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

// snapshot returns the starting point of a scan for each priority. That is the priority's cursor,
// or its earliest message in c.pins if that comes first.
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
		out = append(out, storage.ScanCursor{Priority: priority, ReadyTime: p.time(), Position: p.position})
	}
	return out
}

// begin sets the points at which scan p starts searching for ready and for delayed messages. It
// makes p a long rescan if long is true, and otherwise a short rescan if one is due. If listening
// is true, a short rescan covers only delayed messages, because notifications report the others.
func (c *cursors) begin(p *storage.ClaimParams, now time.Time, long, listening bool) {
	c.scanRewind = sortKey{ready: math.MaxInt64}
	p.ScanFrom = c.snapshot(now)
	p.DueFrom = c.due
	p.DuePosition = c.duePosition

	c.markUnchecked(p.DueFrom)
	for _, f := range p.ScanFrom {
		c.markUnchecked(f.ReadyTime)
	}

	c.inRescan = long || !now.Before(c.rescanAt)
	if !c.inRescan {
		return
	}
	c.rescanAt = now.Add(rescanInterval)

	start := c.recent
	if long {
		start = earliest(start, c.unchecked)
	}
	if start.IsZero() {
		return
	}

	if !start.After(p.DueFrom) {
		p.DueFrom = start
		p.DuePosition = 0
	}
	coversReady := long || !listening
	for i := range p.ScanFrom {
		if f := &p.ScanFrom[i]; coversReady && !start.After(f.ReadyTime) {
			f.ReadyTime = start
			f.Position = 0
		}
	}
}

func (c *cursors) markUnchecked(ready time.Time) {
	c.unchecked = earliest(c.unchecked, ready)
	c.nextUnchecked = earliest(c.nextUnchecked, ready)
}

// beginProbe records the start of a ready probe. The cursors that it creates stop at the cursor for
// delayed messages, because any replica may move the messages from there on to the ready set.
func (c *cursors) beginProbe() {
	c.probeRewind = c.dueKey().max(sortKey{})
	c.probeValid = true
	c.nextUnchecked = time.Time{}
}

// end moves the cursors to where a scan that started at from has stopped, because every earlier
// message was claimed or unavailable. The cursors stay at least minCursorLag behind the database
// clock, and wait at a message that was still delayed.
//
// If the database clock was set back, new messages sort before the cursors. In that case end
// discards the cursors and returns false, and the caller must scan again (D20).
func (c *cursors) end(from []storage.ScanCursor, res storage.ClaimResult) (valid bool) {
	previous := c.lastScan
	c.lastScan = res.Now
	if res.Now.Add(minCursorLag).Before(previous) {
		c.reset()
		return false
	}

	if c.inRescan || c.recent.IsZero() {
		c.recent = res.Now.Add(-rescanMargin)
	}

	limit := keyAt(res.Now.Add(-minCursorLag))
	advance := func(from, to sortKey) sortKey { return from.max(to.min(c.scanRewind)).min(limit) }
	due := c.dueKey()
	if res.DueEnd || !res.FirstDue.IsZero() {
		due = advance(due, limit)
	}
	c.setDue(due.min(limit))

	c.scanCount++
	for _, position := range res.Requeued {
		c.unpin(position)
	}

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

	stoppedEarly := last != nil && !res.End
	if c.inRescan && stoppedEarly {
		// The rescan may have stopped before it reached the cursors. Move them back to its start, so
		// that the loop below advances them only over the range that it has read.
		for _, f := range from {
			if cur := c.byPriority[f.Priority]; cur != nil {
				cur.sortKey = cur.min(sortKey{f.ReadyTime.UnixMicro(), f.Position})
			}
		}
	}

	if res.End && c.byPriority[0] == nil {
		// Create a cursor for the default priority, even though this scan claimed no such message.
		// Without this, a replica that loses every message to other replicas would have no cursor, and
		// all its scans would start at the beginning of the index.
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
		cur.sortKey = advance(cur.sortKey, p)
	}

	if !res.FirstDue.IsZero() {
		c.waitAtFirstDue(res)
	}
	return true
}

// waitAtFirstDue moves the cursors back to the first due message, because this scan or another
// replica's may move messages to the ready set from that point on. Every scan rereads what follows,
// so a row that stays locked is left to the long rescans and the ready probe.
func (c *cursors) waitAtFirstDue(res storage.ClaimResult) {
	first := sortKey{res.FirstDue.UnixMicro(), res.FirstDuePosition}
	if res.DueEnd && c.dueWait.expired(first, res.Now) {
		c.markUnchecked(res.FirstDue)
		return
	}
	c.rewindTo(first)
}

// sortsAfter reports whether m follows o in claim order.
func sortsAfter(m, o *storage.Message) bool {
	if m.Priority != o.Priority {
		return m.Priority < o.Priority
	}
	return keyOf(o).before(keyOf(m))
}

// touch marks a priority's cursor as recently used. If the priority has no cursor, touch creates
// one at the start of the index. If the number of cursors then exceeds maxCursors, touch evicts the
// least recently used one.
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

// endProbe applies the result of a ready probe, the periodic search for claimable messages that the
// cursors have skipped. It moves the cursors back to the messages that the probe found, and reports
// whether a cursor had skipped any of them. It also creates cursors for priorities that have no
// claimable messages.
func (c *cursors) endProbe(res storage.ProbeReadyResult) (found bool) {
	if c.probeValid {
		c.unchecked = c.nextUnchecked
	}

	limit := keyAt(res.Now.Add(-minCursorLag)).min(c.probeRewind)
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
		case cur == nil && c.probeValid && len(c.byPriority) < maxCursors:
			c.touch(r.Priority)
			c.byPriority[r.Priority].sortKey = limit
		}
	}
	return found
}
