// Package presence tracks which workers are using this replica, and exchanges that list with the
// other replicas through the database. See docs/internals/adr/0015-worker-list.md.
package presence

import (
	"maps"
	"sync"
	"time"
)

const (
	// Linger is how long a worker stays in the table after its last request. A worker that cancels
	// its claim request is removed without this delay.
	Linger = 30 * time.Second
	// maxLingering limits the table entries that have no request in progress. Entries with a
	// request in progress need no limit here, because the server already limits concurrent claim
	// requests.
	maxLingering = 5000
)

// Key identifies the requests of one worker on one connection.
type Key struct {
	Queue     string `json:"queue"`
	WorkerID  string `json:"id,omitempty"`
	Principal string `json:"principal,omitempty"`
	Address   string `json:"address,omitempty"`
	UserAgent string `json:"agent,omitempty"`
	// Renewal is true if the requests are lease renewals, which do not carry a worker id.
	Renewal bool `json:"renewal,omitempty"`
}

// Activity describes the recent requests of one Key. Replicas of different versions exchange it as
// JSON, so do not rename the JSON fields.
type Activity struct {
	Key

	Replica   string `json:"-"`
	Connected bool   `json:"connected,omitempty"`
	FreeSlots int64  `json:"free,omitempty"`
	// Idle is the time since the last request ended. Ignore it if Connected is true.
	Idle time.Duration `json:"idle,omitempty"`
	// Position identifies the message whose lease was renewed last. A renewal request has no worker
	// id, so ListWorkers looks up which worker holds this message.
	Position int64 `json:"position,omitempty"`
}

// Table holds the workers of one replica. It is safe for concurrent use.
type Table struct {
	now func() time.Time

	mu        sync.Mutex
	entries   map[Key]*Entry
	lingering int       // entries with no request in progress
	dropped   time.Time // when an entry was last discarded because the table was full
}

// Entry is the state of one Key. Table.mu guards its fields.
type Entry struct {
	table    *Table
	key      Key
	requests int   // claims in progress
	slots    int64 // messages requested by those claims
	position int64
	seen     time.Time
}

// NewTable returns an empty table that uses the given local clock.
func NewTable(now func() time.Time) *Table { return &Table{now: now, entries: map[Key]*Entry{}} }

// BeginClaim records the start of a claim request for up to slots messages. The caller must call
// EndClaim on the result.
func (t *Table) BeginClaim(k Key, slots int) *Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.begin(k)
	e.slots += int64(slots)
	return e
}

// EndClaim records the end of a claim request. A worker that cancelled its request has probably
// stopped, so its entry is removed without waiting for Linger.
func (e *Entry) EndClaim(slots int, cancelled bool) {
	e.table.mu.Lock()
	defer e.table.mu.Unlock()
	e.slots -= int64(slots)
	e.table.end(e, !cancelled)
}

// Renewed records that a connection renewed the lease of the message at the given position.
func (t *Table) Renewed(k Key, position int64) {
	k.Renewal = true
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.begin(k)
	e.position = position
	t.end(e, true)
}

func (t *Table) begin(k Key) *Entry {
	e := t.entries[k]
	if e == nil {
		e = &Entry{table: t, key: k}
		t.entries[k] = e
	} else if e.requests == 0 {
		t.lingering--
	}
	e.requests++
	return e
}

func (t *Table) end(e *Entry, linger bool) {
	e.requests--
	switch {
	case e.requests > 0:
	case !linger:
		delete(t.entries, e.key)
	case t.lingering >= maxLingering:
		t.dropped = t.now()
		delete(t.entries, e.key)
	default:
		t.lingering++
		e.seen = t.now()
	}
}

// expire removes the entries that have been idle for Linger and returns how many entries remain.
func (t *Table) expire() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	before := len(t.entries)
	maps.DeleteFunc(t.entries, func(_ Key, e *Entry) bool { return e.requests == 0 && now.Sub(e.seen) >= Linger })
	t.lingering -= before - len(t.entries)
	return len(t.entries)
}

// list returns the activity on a queue, or on all queues if the name is empty. incomplete is true
// if workers may be missing because the table was recently full.
func (t *Table) list(queue string) (list []Activity, incomplete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := t.now()
	for k, e := range t.entries {
		if queue != "" && k.Queue != queue {
			continue
		}
		a := Activity{Key: k, Connected: e.requests > 0, FreeSlots: e.slots, Position: e.position}
		if !a.Connected {
			a.Idle = now.Sub(e.seen)
		}
		list = append(list, a)
	}
	return list, now.Sub(t.dropped) < Linger
}
