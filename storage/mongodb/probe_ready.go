package mongodb

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ProbeReady implements storage.Messages. Callers use it to find ready messages that their scan
// cursors have skipped. On MongoDB, Claim ignores those cursors, so it will deliver such messages
// regardless.
func (s *Store) ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (res storage.ProbeReadyResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}

	first := map[int32]storage.FirstReady{}
	below := map[int32]time.Time{}
	for _, c := range p.Below {
		first[c.Priority] = storage.FirstReady{Priority: c.Priority}
		below[c.Priority] = c.ReadyTime
	}

	visit := func(m *message) bool {
		f, known := first[m.Priority]
		cursor, limited := below[m.Priority]
		f.Priority = m.Priority
		claimable := m.free(res.Now) && !m.undeliverable(res.Now)
		belowCursor := !limited || m.ReadyTime.Before(cursor)
		earliest := !f.Found || m.ReadyTime.Before(f.ReadyTime)
		if claimable && belowCursor && earliest {
			f.Found = true
			f.ReadyTime = m.ReadyTime
			f.Position = m.ID.Key
		}

		if known || len(first) < len(p.Below)+core.MaxProbedPriorities {
			first[m.Priority] = f
		}
		return true
	}

	q, err := s.readQueue(ctx, p.QueueID)
	if err == nil {
		err = s.eachClaimable(ctx, view{q, res.Now}, visit)
	}

	for _, f := range first {
		res.Priorities = append(res.Priorities, f)
	}
	storage.SortFirstReady(res.Priorities)
	return res, classify("probe ready", ignoreDeleted(err))
}

// QuietQueues implements storage.Messages. It omits the queues of shards that are down.
func (s *Store) QuietQueues(ctx context.Context, ids []int64) (quiet []storage.QuietQueue, _ error) {
	now, err := s.Now(ctx)
	if err != nil {
		return nil, err
	}
	found, _, err := search[queue](ctx, s, query{index: indexID, filter: byQueueIDs(ids), limit: len(ids)})
	for _, q := range found {
		if q.exists() && (q.Settings.Paused || (q.Spans.count(stageReady) == 0 && !q.Spans.due(stageLeased, now))) {
			next := storage.QuietQueue{ID: q.Queue, Version: q.Version}
			if q.Spans.count(stageDelayed) > 0 {
				next.NextReady = q.Spans.of(stageDelayed)[0].From
			}
			quiet = append(quiet, next)
		}
	}
	return quiet, classify("find quiet queues", err)
}

// eachClaimable calls visit for the first ready message of each priority. If the queue's spans have
// been merged into one (see maxReadySpans), it visits the first maxDue ready messages instead.
// It also visits up to maxDue messages whose lease has expired.
func (s *Store) eachClaimable(ctx context.Context, v view, visit func(*message) bool) error {
	for _, e := range v.Spans {
		q := e.query(v.Queue, time.Time{}).deliverable(v.now)
		switch {
		case e.Stage == stageReady && e.First == e.Last:
			q.limit = 1
		case e.Stage == stageReady:
			q.limit = maxDue
		case e.Stage == stageLeased && !e.From.After(v.now):
			q = e.query(v.Queue, v.now)
			q.limit = maxDue
		default:
			continue
		}
		if err := each(ctx, s, q, visit); err != nil {
			return err
		}
	}
	return nil
}
