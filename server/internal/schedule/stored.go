package schedule

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/storage"
)

const (
	// scheduleKind is the kind of the shared records that hold stored schedules.
	scheduleKind = "schedule"
	// schedulesPerRead bounds the memory of one read, because records include payloads.
	schedulesPerRead = 100
	// syncInterval is how often a replica looks for the schedules that other replicas have changed.
	syncInterval = 5 * time.Second
	// syncOverlap is how far each search for changed schedules reaches back before the previous one.
	// It exceeds StatementTimeout, which bounds the time from a record's write time to its commit.
	syncOverlap = 3 * store.StatementTimeout
	// relistInterval is how often a replica compares the versions of all schedules, to notice
	// deletions and the effects of a restore.
	relistInterval = 10 * time.Minute
	// suspendedRelistInterval replaces relistInterval while a schedule is suspended. Such a schedule
	// has no tick at which to notice its deletion, which must end the report.
	suspendedRelistInterval = 15 * time.Second
)

// scheduleID returns the name of a stored schedule's record. It contains the queue's id, so a
// re-created queue has no schedules.
func scheduleID(queueID int64, name string) string { return fmt.Sprintf("%016x/%s", queueID, name) }

func scheduleQueueID(id string) int64 {
	prefix, _, _ := strings.Cut(id, "/")
	queueID, _ := strconv.ParseInt(prefix, 16, 64)
	return queueID
}

func scheduleRange(queueID int64) storage.RecordRange {
	return storage.RecordRange{Kind: scheduleKind, After: scheduleID(queueID, ""), Before: fmt.Sprintf("%016x0", queueID)}
}

// decode converts a record. If this replica cannot use it, for example because it does not know the
// time zone, the result has no ticks, and describe reports that.
func (s *Scheduler) decode(r *storage.Record) *Definition {
	d := &Definition{id: r.Name, version: r.Version}
	if json.Unmarshal(r.Body, d) == nil {
		_ = d.compile(&s.zones)
	}
	// A write that restarts the ticks stores no Since, because the write time is more exact than a
	// clock reading before it.
	if d.Since.IsZero() {
		d.Since = r.WriteTime
	}
	return d
}

func (s *Scheduler) load(ctx context.Context, ids []string) (map[string]*Definition, error) {
	call, cancel := s.db.Statement(ctx)
	defer cancel()
	records, err := s.db.GetRecords(call, scheduleKind, ids)
	found := make(map[string]*Definition, len(records))
	for i := range records {
		found[records[i].Name] = s.decode(&records[i])
	}
	return found, err
}

// write stores d unless it equals f.def, and updates f.def and the runner.
func (s *Scheduler) write(ctx context.Context, f *foundSchedule, name string, d *Definition) (err error) {
	p := storage.PutRecordParams{Kind: scheduleKind, Name: scheduleID(f.queue.ID, name)}
	if d != nil {
		if p.Body, err = json.Marshal(d); err != nil {
			return err
		}
	}
	if f.def != nil {
		p.IfVersion = f.def.version
		if old, err := json.Marshal(f.def); err != nil || bytes.Equal(old, p.Body) {
			return err
		}
	}

	call, cancel := s.db.Statement(ctx)
	defer cancel()
	if err := s.db.PutRecord(call, p); err != nil {
		return err
	}

	// Read the version and the write time. After a failure, sync does so.
	stored, err := s.load(ctx, []string{p.Name})
	if err == nil {
		s.runner.setStored(p.Name, stored[p.Name])
	}
	if d != nil {
		f.def = d
		d.id = p.Name
		d.version = storage.AnyVersion
		if current := stored[p.Name]; current != nil {
			d.Since = current.Since
		}
	}
	return nil
}

// eachStored visits the stored schedules whose ids sort after the given one, until visit returns
// false. It skips those of deleted queues, which sync has yet to delete.
func (s *Scheduler) eachStored(ctx context.Context, c access.Caller, queue, after string, visit func(*Definition) bool) error {
	call, cancel := s.db.Statement(ctx)
	defer cancel()

	r := storage.RecordRange{Kind: scheduleKind}
	ids := map[string]int64(nil)
	if queue != "" {
		q, found, err := s.catalog.For(c).Refresh(ctx, queue)
		if !found {
			return err
		}
		r = scheduleRange(q.ID)
		ids = map[string]int64{queue: q.ID}
	}

	for r.After = max(r.After, after); ; {
		records, err := s.db.ListRecords(call, r, schedulesPerRead)
		if len(records) > 0 && ids == nil && err == nil {
			ids, err = s.catalog.IDs(call)
		}
		for i := 0; i < len(records) && err == nil; i++ {
			d := s.decode(&records[i])
			r.After = d.id
			if ids[d.Queue] == scheduleQueueID(d.id) && !visit(d) {
				return nil
			}
		}
		if err != nil || len(records) < schedulesPerRead {
			return err
		}
	}
}

// sync gives the runner the schedules that other replicas have added or changed. A replica without
// stored schedules runs one query. Calls must not overlap.
func (s *Scheduler) sync(ctx context.Context) (err error) {
	var now, since time.Time
	if all, _ := s.runner.countStored(); all > 0 {
		if now, err = s.db.Clock.Read(ctx); err != nil {
			return err
		}
		interval := relistInterval
		if len(s.suspensions) > 0 {
			interval = suspendedRelistInterval
		}
		if !now.Before(s.synced) && now.Sub(s.listed) < interval {
			since = s.synced.Add(-syncOverlap)
		}
	}

	versions, err := s.db.RecordVersions(ctx, scheduleKind, since)
	if err != nil {
		return err
	}

	for ids := range slices.Chunk(s.runner.outdated(versions, since.IsZero()), schedulesPerRead) {
		current, err := s.load(ctx, ids)
		if err != nil {
			return err
		}
		for _, id := range ids {
			s.runner.setStored(id, current[id])
		}
	}

	s.synced = now
	if !since.IsZero() {
		return nil
	}
	s.listed = now
	return s.deleteOrphans(ctx, versions)
}

// deleteOrphans deletes those of the listed schedules whose queues no longer exist.
func (s *Scheduler) deleteOrphans(ctx context.Context, versions map[string]int64) error {
	if len(versions) == 0 {
		return nil
	}
	ids, err := s.catalog.IDs(ctx)
	if err != nil {
		return err
	}
	existing := slices.Sorted(maps.Values(ids))
	for id := range versions {
		if _, found := slices.BinarySearch(existing, scheduleQueueID(id)); !found {
			if err := s.db.PutRecord(ctx, storage.PutRecordParams{Kind: scheduleKind, Name: id, IfVersion: storage.AnyVersion}); err != nil {
				s.listed = time.Time{} // continue at the next call
				return err
			}
			s.runner.setStored(id, nil)
		}
	}
	return nil
}

// RetentionNeed returns the longest retention that a queue's stored schedules and sources need.
func (s *Scheduler) RetentionNeed(ctx context.Context, c access.Caller, queue string) (catalog.RetentionNeed, error) {
	need := s.catalog.RelayNeed(queue)
	err := s.eachStored(ctx, c, queue, "", func(d *Definition) bool {
		if period := d.CatchUp + KeyMargin; period > need.Period {
			need = catalog.RetentionNeed{Period: period, Source: fmt.Sprintf("schedule %q", d.Name)}
		}
		return true
	})
	return need, err
}
