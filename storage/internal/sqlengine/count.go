package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

const (
	qCountLive            statement = "count_live"
	qCountCompleted       statement = "count_completed"
	qCountDead            statement = "count_dead"
	qCountReady           statement = "count_ready"
	qCountDelayed         statement = "count_delayed"
	qCountParked          statement = "count_parked"
	qCountIncoming        statement = "count_incoming"
	qCountExtent          statement = "count_extent"
	qCountSampleLive      statement = "count_sample_live"
	qCountSampleCompleted statement = "count_sample_completed"
	qCountSampleDead      statement = "count_sample_dead"
	qQueueRetention       statement = "queue_retention"
)

// queueRetention holds a queue's retention periods.
type queueRetention struct {
	completedRetention, deadRetention time.Duration
}

// completedCutoff and deadCutoff return the start of the retention period. A message that finished
// at or before that time is no longer retained.
func (q queueRetention) completedCutoff(now time.Time) time.Time {
	return now.Add(-q.completedRetention)
}

func (q queueRetention) deadCutoff(now time.Time) time.Time {
	if q.deadRetention == 0 {
		return earliest
	}
	return now.Add(-q.deadRetention)
}

// readRetention returns a queue's retention periods and the database time, or
// storage.ErrQueueNotFound.
func (c *session) readRetention(ctx context.Context, queueID int64) (q queueRetention, now time.Time, err error) {
	var completed, dead int64
	err = c.one(ctx, qQueueRetention, args(arg("queue_id", queueID)), &completed, &dead, &now)
	if errors.Is(err, sql.ErrNoRows) {
		err = storage.ErrQueueNotFound
	}
	return queueRetention{microseconds(completed), microseconds(dead)}, now.UTC(), err
}

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64, o storage.CountOptions) (st storage.QueueStats, err error) {
	err = s.read(ctx, "queue stats", func(c *session) error {
		retention, now, err := c.readRetention(ctx, queueID)
		if err != nil {
			return err
		}
		n := counter{session: c, queueID: queueID, retention: retention, now: now}
		st, err = n.stats(ctx, o)
		return err
	})
	return st, err
}

// counter implements core.Counter.
type counter struct {
	session   *session
	queueID   int64
	retention queueRetention
	now       time.Time
}

func (n *counter) stats(ctx context.Context, o storage.CountOptions) (st storage.QueueStats, err error) {
	limit := o.RowLimit()

	// Read the tables in the order in which messages pass through them, so that none is missed.
	var (
		incoming int64
		oldest   sql.NullTime
		first    core.FirstPages
	)
	err = n.session.one(ctx, qCountIncoming, args(arg("queue_id", n.queueID), arg("limit", limit)), &incoming, &oldest)
	if err == nil {
		first.Live, err = n.Page(ctx, core.PartLive, 0, limit)
	}
	if err == nil && o.Completed {
		first.Completed, err = n.Page(ctx, core.PartCompleted, 0, limit)
	}
	if err == nil {
		first.Dead, err = n.Page(ctx, core.PartDead, 0, limit)
	}
	if err == nil {
		st, err = core.Count(ctx, n, &first, limit)
	}

	if err == nil && st.Blocked > 0 {
		var keys []storage.BlockedKey
		err = n.session.each(ctx, qSampleKeys, args(arg("queue_id", n.queueID), arg("limit", limit)), func(r Row) error {
			return sqlrows.AddBlockedKey(&keys, n.queueID, r.Scan)
		})
		st.OldestBehind = core.OldestBehind(keys, n.now)
	}

	st.Incoming = incoming
	st.OldestIncoming = utc(oldest)
	st.AsOf = n.now
	return st, err
}

// scanTally reads a row whose last columns are count_columns. first receives the others.
func scanTally(r Row, t *core.Tally, first ...any) error {
	var ready, member, claim sql.NullTime
	err := r.Scan(append(first, &t.Ready, &t.Scheduled, &t.Retrying, &t.Blocked, &t.Running, &t.LeaseExpired,
		&t.Completed, &t.Dead, &ready, &member, &claim)...)
	t.OldestReady = utc(ready)
	t.OldestMember = utc(member)
	t.OldestClaim = utc(claim)
	return err
}

func (n *counter) Page(ctx context.Context, part core.Part, maxPriority int32, limit int64) (page core.Page, err error) {
	c := n.session
	values := c.store.engine.Values
	queue := arg("queue_id", n.queueID)
	rows := arg("limit", limit)
	now := arg("now", values.Time(n.now))
	priority := arg("neg_priority", -int64(maxPriority))

	scan := func(r Row) error {
		var lastNegPriority int64
		err := scanTally(r, &page.Tally, &page.Scanned, &page.FirstID, &page.LastID, &lastNegPriority)
		page.NextPriority = -lastNegPriority - 1
		return err
	}

	switch part {
	case core.PartLive:
		err = c.each(ctx, qCountLive, args(queue, rows, now), scan)
	case core.PartReady:
		err = c.each(ctx, qCountReady, args(queue, rows, now, priority), scan)
	case core.PartParked:
		err = c.each(ctx, qCountParked, args(queue, rows, now, priority), scan)
	case core.PartDelayed:
		err = c.each(ctx, qCountDelayed, args(queue, rows, now), scan)
		page.NextPriority = core.NoPriority
	case core.PartCompleted:
		after := arg("after", values.Time(n.retention.completedCutoff(n.now)))
		err = c.one(ctx, qCountCompleted, args(queue, rows, after), &page.Scanned, &page.FirstID, &page.LastID)
		page.Completed = page.Scanned
	case core.PartDead:
		after := arg("after", values.Time(n.retention.deadCutoff(n.now)))
		err = c.one(ctx, qCountDead, args(queue, rows, after), &page.Scanned, &page.FirstID, &page.LastID)
		page.Dead = page.Scanned
	}
	return page, err
}

// Extent returns the ids of all queues, because not every engine has an index for those of one.
func (n *counter) Extent(ctx context.Context, table core.Part) (extent core.Extent, err error) {
	var first, last [core.PartDead + 1]int64
	err = n.session.one(ctx, qCountExtent, args(arg("queue_id", n.queueID)),
		&first[core.PartLive], &last[core.PartLive], &first[core.PartCompleted], &last[core.PartCompleted],
		&first[core.PartDead], &last[core.PartDead], &extent.MaxMessages)
	if errors.Is(err, sql.ErrNoRows) {
		err = storage.ErrQueueNotFound
	}
	extent.FirstID = first[table]
	extent.LastID = last[table]
	return extent, err
}

func (n *counter) Sample(ctx context.Context, table core.Part, ids [][]int64) (found []core.Tally, err error) {
	c := n.session
	values := c.store.engine.Values
	var rows [][]any
	for stratum, list := range ids {
		for _, id := range list {
			rows = append(rows, []any{stratum, id})
		}
	}

	queue := arg("queue_id", n.queueID)
	found = make([]core.Tally, len(ids))

	scan := func(r Row) (err error) {
		var (
			stratum int64
			t       core.Tally
		)
		switch table {
		case core.PartCompleted:
			err = r.Scan(&stratum, &t.Completed)
		case core.PartDead:
			err = r.Scan(&stratum, &t.Dead)
		default:
			err = scanTally(r, &t, &stratum)
		}
		found[stratum] = t
		return err
	}

	switch table {
	case core.PartCompleted:
		after := arg("after", values.Time(n.retention.completedCutoff(n.now)))
		err = c.each(ctx, qCountSampleCompleted, args(queue, c.list(rows), after), scan)
	case core.PartDead:
		after := arg("after", values.Time(n.retention.deadCutoff(n.now)))
		err = c.each(ctx, qCountSampleDead, args(queue, c.list(rows), after), scan)
	default:
		err = c.each(ctx, qCountSampleLive, args(queue, c.list(rows), arg("now", values.Time(n.now))), scan)
	}
	return found, err
}
