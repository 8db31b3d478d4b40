// Package fault holds the problems that a replica knows about itself, and shares them with the other
// replicas through one database record per process.
package fault

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	// A replica writes its record within interval of a change. While a fault waits to be cleared, it
	// also writes every heartbeat, and readers end the fault if the record is older than staleAfter.
	interval   = 2 * time.Second
	heartbeat  = 10 * time.Second
	staleAfter = 35 * time.Second
	// remembered is how long a fault is listed after it has ended.
	remembered = 24 * time.Hour
	// maxPerCause limits the faults of each cause, so that one cause cannot crowd out the others.
	// A queue has at most maxPerQueue of them, and an Owner at most as many as remain for others.
	maxPerCause = 1000
	maxPerQueue = 10
	maxEnded    = 200
	// A replica's first write deletes all but maxQuiet of the records that have no heartbeat.
	maxQuiet       = 50
	maxRecords     = 1000
	maxRecordBytes = 256 << 10
	recordKind     = "faults"
)

// UsualGrace is the usual grace period of a [Fault]. It covers the restart of a peer.
const UsualGrace = 30 * time.Second

// Fault is a problem of one replica. Cause and Subject identify it. Replicas of different versions
// exchange it as JSON, so do not rename the fields.
type Fault struct {
	Cause api.QueueCause
	// Subject identifies the part that has the problem, such as "source orders". It is not shown.
	Subject string
	// Queue is the affected queue. If it is empty, the fault concerns the whole replica and is shown
	// to the observers of every queue, so Description and Command must reveal no configuration.
	Queue string
	// Description consists of sentences that say what is wrong and what to do. The finding adds the
	// replica and the time. Detail follows it, but only for callers who may observe all queues.
	Description, Detail string
	// Summary, if set, replaces Description when the fault ends. An ended fault is kept for a day,
	// which is too long for a text that may quote a message.
	Summary string `json:"-"`
	// Command, if set, is a shell command that fixes or investigates the cause.
	Command string
	// Notice marks a fault that outsiders can cause. It is shown, but does not count as a problem.
	Notice bool
	// Partial marks a fault that affects only some of the queue's messages, and so explains no backlog.
	Partial bool
	// Owner, if set, is the principal who created the subject.
	Owner string `json:"-"`
	// Age is how long the problem had lasted when it was first raised.
	Age time.Duration `json:"-"`
	// Grace is how long the problem must last before it is reported.
	Grace time.Duration `json:"-"`
	// Lasts, if positive, ends the fault that long after it was last raised, even if the replica has
	// stopped. Such a fault is reported once it is raised again Grace or more after the first time.
	Lasts time.Duration `json:"-"`
}

// Report is a fault and the replicas that have or had it.
type Report struct {
	Fault

	Replicas []string
	Current  bool
	// Began and Ended are the times that have passed since then. Ended is zero for a current fault.
	Began, Ended time.Duration
}

// episode is one occurrence of a fault. Until is zero while the fault waits to be cleared.
type episode struct {
	Fault

	Since, Until time.Time
	raised       time.Time
	rank         int // among those with the same cause and owner; set by Table.record
}

// reportable reports whether the episode has outlasted its grace period.
func (e *episode) reportable(now time.Time) bool {
	if e.Lasts > 0 {
		now = e.raised
	}
	return now.Sub(e.Since) >= e.Grace
}

// Record lists the faults of one replica. Its times are comparable only with Now, which is the
// replica's clock at the time of the write.
type Record struct {
	Replica  string
	Now      time.Time
	Episodes []episode
	written  time.Time // on this replica's clock
}

// Table holds the faults of this replica. It is safe for concurrent use.
type Table struct {
	store       storage.Records
	id, replica string
	now         func() time.Time

	mu     sync.RWMutex
	raised map[api.QueueCause]map[string]*episode // by cause and subject
	ended  []episode                              // newest first
}

// NewTable returns an empty table. The replica name need not be unique.
func NewTable(store storage.Records, replica string, now func() time.Time) *Table {
	return &Table{store: store, id: rand.Text(), replica: replica, now: now, raised: map[api.QueueCause]map[string]*episode{}}
}

// Raise starts or updates a fault.
func (t *Table) Raise(f Fault) {
	f.Description = fmt.Sprintf("%.1000s", f.Description)
	f.Detail = fmt.Sprintf("%.1000s", f.Detail)

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.raised[f.Cause] == nil {
		t.raised[f.Cause] = map[string]*episode{}
	}

	now := t.now()
	e := t.raised[f.Cause][f.Subject]
	if e == nil {
		free, ofQueue := maxPerCause-len(t.raised[f.Cause]), 0
		for _, other := range t.raised[f.Cause] {
			if other.Queue == f.Queue {
				ofQueue++
			}
			if other.Owner == f.Owner && f.Owner != "" {
				free--
			}
		}
		if free <= 0 || ofQueue >= maxPerQueue {
			return
		}
		e = &episode{Since: now.Add(-f.Age)}
		t.raised[f.Cause][f.Subject] = e
	} else if e.reportable(now) {
		f.Grace = 0
	}

	e.Fault = f
	e.raised = now
	e.Until = time.Time{}
	if f.Lasts > 0 {
		e.Until = now.Add(f.Lasts)
	}
}

// Clear ends a fault, if it exists.
func (t *Table) Clear(cause api.QueueCause, subject string) {
	t.mu.RLock()
	e := t.raised[cause][subject]
	t.mu.RUnlock()
	if e != nil {
		t.end(func(other *episode) bool { return other == e })
	}
}

// end ends the selected faults and those that have expired.
func (t *Table) end(selected func(*episode) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	for _, bySubject := range t.raised {
		for subject, e := range bySubject {
			if expired := e.Lasts > 0 && !e.Until.After(now); !expired && !selected(e) {
				continue
			} else if !expired {
				e.Until = now
			}
			delete(bySubject, subject)
			e.Description = cmp.Or(e.Summary, e.Description)
			if e.reportable(now) {
				older := slices.DeleteFunc(t.ended, func(old episode) bool { return old.Cause == e.Cause && old.Subject == subject })
				t.ended = slices.Insert(older[:min(len(older), maxEnded)], 0, *e)
			}
		}
	}
}

// record returns the reportable faults of this replica, current ones first.
func (t *Table) record() Record {
	t.mu.RLock()
	defer t.mu.RUnlock()
	r := Record{Replica: t.replica, Now: t.now()}
	for _, bySubject := range t.raised {
		owned := map[string]int{}
		for _, subject := range slices.Sorted(maps.Keys(bySubject)) {
			if e := *bySubject[subject]; e.reportable(r.Now) {
				owned[e.Owner]++
				e.rank = owned[e.Owner]
				r.Episodes = append(r.Episodes, e)
			}
		}
	}
	// Causes and owners take turns, so that a flood of faults cannot push others out of a full record.
	slices.SortStableFunc(r.Episodes, func(a, b episode) int { return cmp.Or(a.rank-b.rank, cmp.Compare(a.Cause, b.Cause)) })
	r.Episodes = append(r.Episodes, t.ended...)
	r.written = r.Now
	return r
}

// Run keeps this replica's record up to date until ctx ends. It then ends the faults that wait to be
// cleared. It uses the database only after a change, or while there is such a fault. A failed write
// is repeated, and the store's metrics count it.
func (t *Table) Run(ctx context.Context) {
	var (
		published []byte
		at        time.Time
	)
	for timeout := heartbeat; timeout == heartbeat; {
		stopping := retry.Sleep(ctx, interval) != nil
		t.end(func(e *episode) bool { return stopping && e.Lasts == 0 })
		if stopping {
			timeout = time.Second
		}
		r := t.record()
		content, _ := json.Marshal(r.Episodes) // these types always encode
		open := slices.ContainsFunc(r.Episodes, func(e episode) bool { return e.Until.IsZero() })
		if len(r.Episodes) == 0 || (bytes.Equal(content, published) && (!open || r.Now.Sub(at) < heartbeat)) {
			continue
		}
		if t.write(ctx, timeout, r, published == nil) == nil {
			published, at = content, r.Now
		}
	}
}

func (t *Table) write(ctx context.Context, timeout time.Duration, r Record, first bool) error {
	if ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx) // the last write
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	body, err := json.Marshal(r)
	for err == nil && len(body) > maxRecordBytes {
		r.Episodes = r.Episodes[:len(r.Episodes)*3/4]
		body, err = json.Marshal(r)
	}
	if err = cmp.Or(err, t.put(ctx, t.id, body)); err != nil || !first {
		return err
	}
	rows, err := t.store.ListRecords(ctx, storage.RecordRange{Kind: recordKind}, maxRecords)
	rows = slices.DeleteFunc(rows, func(row storage.Record) bool { return row.Age.Abs() < staleAfter })
	slices.SortFunc(rows, func(a, b storage.Record) int { return cmp.Compare(a.Age, b.Age) })
	for i := 0; i < len(rows) && err == nil; i++ {
		if i >= maxQuiet || rows[i].Age.Abs() > 2*remembered {
			err = t.put(ctx, rows[i].Name, nil)
		}
	}
	return err
}

func (t *Table) put(ctx context.Context, name string, body []byte) error {
	return t.store.PutRecord(ctx, storage.PutRecordParams{Kind: recordKind, Name: name, Body: body, IfVersion: storage.AnyVersion})
}

// Read returns the records of the other replicas.
func (t *Table) Read(ctx context.Context, _ struct{}) (records []Record, _ error) {
	rows, err := t.store.ListRecords(ctx, storage.RecordRange{Kind: recordKind}, maxRecords)
	for _, row := range rows {
		// The age is negative after the database clock has been set back.
		if r := (Record{written: t.now().Add(-row.Age.Abs())}); row.Name != t.id && json.Unmarshal(row.Body, &r) == nil {
			records = append(records, r)
		}
	}
	return records, err
}

// With returns the faults of this replica and of the given records, current ones first. It combines
// those that several replicas have, and lists only the latest of those that have ended.
func (t *Table) With(remote []Record) []Report {
	type key struct {
		cause          api.QueueCause
		subject, queue string
		current        bool
	}
	merged := map[key]Report{}
	local := t.record()
	for _, r := range append([]Record{local}, remote...) {
		age := local.Now.Sub(r.written)
		for i := range r.Episodes {
			e := &r.Episodes[i]
			f := Report{Fault: e.Fault, Replicas: []string{r.Replica}, Began: age + r.Now.Sub(e.Since), Ended: age}
			f.Current = age < staleAfter
			if !e.Until.IsZero() {
				f.Ended += r.Now.Sub(e.Until)
				f.Current = f.Ended < 0
			}

			k := key{f.Cause, f.Subject, f.Queue, f.Current}
			if f.Current {
				f.Ended = 0
			}
			switch other, found := merged[k]; {
			case f.Ended > remembered, found && f.Ended > other.Began:
			case found && other.Ended <= f.Began: // they overlap
				partial := other.Partial && f.Partial
				if other.Notice && !f.Notice { // one replica's notice must not hide another's problem
					other.Fault = f.Fault
				}
				other.Partial = partial
				other.Replicas = slices.Compact(slices.Sorted(slices.Values(append(other.Replicas, r.Replica))))
				other.Began = max(other.Began, f.Began)
				other.Ended = min(other.Ended, f.Ended)
				merged[k] = other
			default:
				merged[k] = f
			}
		}
	}

	return slices.SortedFunc(maps.Values(merged), func(a, b Report) int {
		return cmp.Or(cmp.Compare(a.Ended, b.Ended), cmp.Compare(a.Cause, b.Cause), cmp.Compare(a.Subject, b.Subject))
	})
}
