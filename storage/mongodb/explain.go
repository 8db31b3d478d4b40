package mongodb

import (
	"context"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Explain implements storage.Inspector.
func (s *Store) Explain(ctx context.Context, ref storage.Ref) (storage.Explanation, error) {
	m, v, err := s.readMessage(ctx, ref, false)
	if err != nil {
		return storage.Explanation{}, classify("explain", err)
	}

	x := storage.Explanation{
		Message: m.public(v, false), Now: v.now, Paused: v.Settings.Paused, Settling: m.Mark != nil, Parked: m.blocked(),
		CancelRequested: m.mustStop(), LastAttempt: !m.finished() && m.lastAttempt(),
	}

	bucket := v.bucket(v.now)
	x.RateLimit = bucket.Rate > 0 && bucket.Tokens(v.now) < 1
	if limit := int64(v.Settings.MaxInFlight); limit > 0 && v.Spans.count(stageLeased) >= limit {
		var lapsed int64
		lapsed, err = s.count(ctx, v.Spans.of(stageLeased)[0].query(v.Queue, v.now).where("state", storage.StateProcessing))
		x.InFlightLimit = v.Spans.count(stageLeased)-lapsed >= limit
	}

	switch {
	case err != nil, x.Parked && !m.ordered(), m.Stage == stageWaiting:
	case x.Parked:
		var keys []storage.BlockedKey
		if keys, err = s.heads(ctx, v.queue, []string{m.OrderingKey}); err == nil {
			x.Head = keys[0].Head
			x.HeadState = keys[0].State
		}
	case m.free(v.now) && !m.ReadyTime.After(v.now):
		x.Ahead, err = s.countAhead(ctx, v, m)
	}
	if err != nil {
		return storage.Explanation{}, classify("explain", err)
	}

	return x, nil
}

// heads returns, for each named ordering key, the message that blocks the key's other messages.
func (s *Store) heads(ctx context.Context, q *queue, names []string) ([]storage.BlockedKey, error) {
	keys := make([]storage.BlockedKey, len(names))
	index := map[string]int{}
	var wanted []string
	for i, name := range names {
		keys[i].Name = name
		index[name] = i
		wanted = append(wanted, slotHead+name)
		if q.blocksOnDead() {
			wanted = append(wanted, slotBlocker+name)
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	// If a key has both a dead message that blocks it and a deliverable message, report the
	// deliverable one. It is visited last, because slotHead sorts after slotBlocker.
	err := each(ctx, s, query{index: indexSlot, filter: doc("queue", q.Queue, "slot", doc("$in", wanted)), sort: doc("slot", 1)}, func(m *message) bool {
		k := &keys[index[m.OrderingKey]]
		k.Head = m.ref()
		k.State = m.State
		if !m.finished() {
			k.State = min(m.State, storage.StateProcessing)
			k.ReadyTime = m.ReadyTime
		}
		return true
	})
	return keys, err
}

// countAhead counts the claimable messages that precede m, or returns -1 if there are too many.
func (s *Store) countAhead(ctx context.Context, v view, m *message) (ahead int64, err error) {
	precedes := []bson.D{
		doc("priority", doc("$gt", m.Priority)),
		doc("priority", m.Priority, "readyTime", doc("$lt", m.ReadyTime)),
		doc("priority", m.Priority, "readyTime", m.ReadyTime, "_id.key", doc("$lt", m.ID.Key)),
	}
	rank := -int64(m.Priority)
	for _, e := range v.Spans {
		until := v.now
		if e.Stage == stageReady && e.First == rank && e.Last == rank {
			until = m.ReadyTime
		}
		if e.Stage < stageDelayed || (e.Stage == stageReady && e.First > rank) {
			continue
		}
		q := e.query(v.Queue, until).deliverable(v.now).where("state", doc("$lte", storage.StateProcessing), "$or", precedes)
		q.limit = core.MaxAhead + 1
		n, err := s.count(ctx, q)
		ahead += n
		if err != nil || ahead > core.MaxAhead {
			return -1, err
		}
	}
	return ahead, nil
}
