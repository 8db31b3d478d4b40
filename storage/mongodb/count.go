package mongodb

import (
	"context"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxPriorities limits the priorities of a merged span in which findOldest looks.
const maxPriorities = 64

// stats is a count in progress.
type stats struct {
	storage.QueueStats

	limit int // the most documents that one query may read
}

// QueueStats implements storage.Inspector. It starts from the counts stored in the queue's
// document. To correct them, it reads only the leased messages and the messages whose status has
// changed without a write, for example because a delay has ended. The total is always exact.
func (s *Store) QueueStats(ctx context.Context, queueID int64, o storage.CountOptions) (storage.QueueStats, error) {
	v, err := s.view(ctx, queueID)
	st := stats{QueueStats: storage.QueueStats{AsOf: v.now}, limit: int(o.RowLimit())}
	if err == nil {
		v.Spans = slices.DeleteFunc(v.Spans, func(e span) bool { return e.Stage == stageCompleted && !o.Completed })
		err = s.countSpans(ctx, v, &st)
	}
	if err == nil {
		err = s.countIncoming(ctx, v, &st)
	}
	if err != nil {
		return storage.QueueStats{}, classify("queue stats", err)
	}
	return st.QueueStats, nil
}

func (s *Store) countIncoming(ctx context.Context, v view, st *stats) error {
	q := incomingOf(v.Name, taskIngest, st.limit)
	q.fields = doc("at", 1)
	first, err := findOne[incoming](ctx, s, q)
	if first == nil {
		return err
	}
	st.OldestIncoming = first.public().CreateTime
	st.Incoming, err = s.count(ctx, q)
	return err
}

func (s *Store) countSpans(ctx context.Context, v view, st *stats) (err error) {
	st.Ready = -v.Requeued
	st.Blocked = -v.Displaced
	st.LeaseExpired = v.Requeued + v.Displaced

	for _, e := range v.Spans {
		var due int64
		switch e.Stage {
		case stageCompleted:
			due, err = s.countDue(ctx, v, e, v.cutoff(e.Stage, v.now), st, storage.StatusCompleted)
			st.Completed = e.Count - due
		case stageDead:
			due, err = s.countDue(ctx, v, e, v.cutoff(e.Stage, v.now), st, storage.StatusDead)
			st.Dead = e.Count - due
		case stageParked:
			st.Blocked += e.Count
			var keys []storage.BlockedKey
			keys, err = s.blockedKeys(ctx, v.queue, st.limit)
			st.OldestBehind = core.OldestBehind(keys, v.now)
		case stageWaiting:
			st.Blocked += e.Count
			err = s.findOldestMember(ctx, v, e, st)
		case stageDeferred:
			err = s.countDeferred(ctx, v, e, st)
		case stageDelayed:
			err = s.countDelayed(ctx, v, e, st)
		case stageLeased:
			err = s.countLeased(ctx, v, e, &st.QueueStats)
		case stageReady:
			err = s.findOldest(ctx, v, e, st)
			st.Ready += e.Count
		default:
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// countDeferred counts a span of deferred members. Those that are due count as ready until their
// group has examined them, which agrees with storage.Message.StatusAt.
func (s *Store) countDeferred(ctx context.Context, v view, e span, st *stats) error {
	status := storage.StatusScheduled
	notDue := &st.Scheduled
	if e.First == rankRetrying {
		status = storage.StatusRetrying
		notDue = &st.Retrying
	}
	due, err := s.countDue(ctx, v, e, v.now, st, storage.StatusReady, status)
	st.Ready += due
	*notDue += e.Count - due
	if err != nil || due == 0 {
		return err
	}
	return s.findOldest(ctx, v, e, st)
}

// findOldestMember sets st.OldestMember from the span of waiting members.
func (s *Store) findOldestMember(ctx context.Context, v view, e span, st *stats) error {
	m, err := findOne[message](ctx, s, e.query(v.Queue, time.Time{}).deliverable(v.now))
	if m != nil {
		st.OldestMember = m.ReadyTime
	}
	return err
}

// countDelayed divides the span of delayed messages into ready, scheduled and retrying ones.
func (s *Store) countDelayed(ctx context.Context, v view, e span, st *stats) error {
	due, err := s.countDue(ctx, v, e, v.now, st, storage.StatusReady, storage.StatusScheduled, storage.StatusRetrying)
	if err != nil {
		return err
	}
	var dueRetries int64
	switch {
	case due == 0 || v.Retries == 0 || due == e.Count:
	case due < int64(st.limit):
		dueRetries, err = s.count(ctx, e.query(v.Queue, v.now).where("attempt", doc("$gt", 0)))
		if err != nil {
			return err
		}
	default:
		dueRetries = v.Retries * due / e.Count
		st.Estimated |= storage.SetOf(storage.StatusScheduled, storage.StatusRetrying)
	}
	st.Ready += due
	// The counters and the documents are read at different moments, so they can disagree.
	retrying := min(max(v.Retries-dueRetries, 0), e.Count-due)
	st.Retrying += retrying
	st.Scheduled += e.Count - due - retrying
	if due == 0 {
		return nil
	}
	return s.findOldest(ctx, v, e, st)
}

// countDue counts the documents of a span that are due by the given time, or else those that are
// not. If both are too many, it assumes that the others are spread evenly between them, and marks
// the given statuses as estimates.
func (s *Store) countDue(ctx context.Context, v view, e span, until time.Time, st *stats, statuses ...storage.Status) (int64, error) {
	if e.From.After(until) {
		return 0, nil
	}

	limit := int64(st.limit)
	early := e.query(v.Queue, until)
	early.limit = int(min(e.Count, limit))
	due, err := s.count(ctx, early)
	if err != nil || due < limit {
		return due, err
	}

	rest := e
	rest.From = until.Truncate(time.Millisecond).Add(time.Millisecond)
	late := rest.query(v.Queue, time.Time{})
	late.sort = doc("rank", -1, "due", -1)
	late.limit = st.limit
	notDue, err := s.count(ctx, late)
	if err != nil || notDue < limit {
		return max(e.Count-notDue, 0), err
	}

	st.Estimated |= storage.SetOf(statuses...)
	early.skip = st.limit - 1
	late.skip = st.limit - 1
	from, err := findOne[message](ctx, s, early)
	if from == nil {
		return due, err
	}
	to, err := findOne[message](ctx, s, late)
	if to == nil {
		return due, err
	}

	share := until.Sub(from.Due).Seconds() / to.Due.Sub(from.Due).Seconds()
	return due + int64(share*float64(max(e.Count-2*limit, 0))), nil
}

// findOldest updates st.OldestReady from a span of ready or delayed messages.
func (s *Store) findOldest(ctx context.Context, v view, e span, st *stats) error {
	for range maxPriorities {
		q := e.query(v.Queue, v.now).deliverable(v.now).where("state", storage.StatePending)
		sorted := e.First != e.Last && e.Count < int64(st.limit)
		if sorted {
			q.sort = doc("due", 1)
		}
		m, err := findOne[message](ctx, s, q)
		if m == nil {
			return err
		}
		st.OldestReady = core.Earlier(st.OldestReady, m.ReadyTime)
		if sorted || m.Rank == e.Last {
			break
		}
		e.First = m.Rank + 1
	}
	return nil
}

func (s *Store) countLeased(ctx context.Context, v view, e span, st *storage.QueueStats) error {
	all := e.query(v.Queue, time.Time{})
	cursor, err := s.collection.Aggregate(ctx, []bson.D{
		doc("$match", all.filter),
		doc("$group", doc(
			"_id", doc("state", "$state", "live", doc("$gt", bson.A{"$due", v.now})),
			"count", doc("$sum", 1), "oldest", doc("$min", "$claimTime"))),
	}, options.Aggregate().SetHint(indexWork))
	if err != nil {
		return err
	}

	var groups []struct {
		ID struct {
			State storage.State
			Live  bool
		} `bson:"_id"`
		Count  int64
		Oldest time.Time
	}
	if err := cursor.All(ctx, &groups); err != nil {
		return err
	}

	var marked, expired int64
	for _, g := range groups {
		switch {
		case g.ID.State == storage.StateSettling:
			marked += g.Count
		case g.ID.Live:
			st.OldestClaim = g.Oldest
		default:
			expired += g.Count
		}
	}

	// The span decides the total. A message that was claimed or settled since it was read would
	// otherwise count twice or not at all.
	st.Running += max(e.Count-marked-expired, 0)
	st.LeaseExpired += expired
	if marked == 0 {
		return nil
	}

	return each(ctx, s, all.where("state", storage.StateSettling), func(m *message) bool {
		switch out := m.public(v, false); {
		case out.State == storage.StateCompleted:
			st.Completed++
		case out.State == storage.StateDead:
			st.Dead++
		case out.State == storage.StateCancelled:
		case out.ReadyTime.After(v.now):
			st.Retrying++
		default:
			st.Ready++
		}
		return true
	})
}
