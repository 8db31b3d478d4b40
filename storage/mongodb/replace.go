package mongodb

import (
	"slices"

	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// replace lets the last new version of each ordering key supersede the older ones (DB1 to DB5).
func (t *tx) replace(added []*message) error {
	for _, m := range slices.Backward(added) {
		if m.Superseding {
			if err := t.supersede(m); err != nil {
				return err
			}
		}
	}
	return nil
}

// resumeReplacing continues the work that earlier transactions have left to the loaded messages,
// and reports whether there was any.
func (t *tx) resumeReplacing() (resumed bool, err error) {
	left := slices.DeleteFunc(slices.Clone(t.order), func(m *message) bool {
		return !m.Superseding || m.removed || m.superseded || t.locked[m.ID]
	})
	slices.SortFunc(left, byPosition)
	return len(left) > 0, t.replace(left)
}

func byPosition(a, b *message) int { return core.CompareRefs(a.ref(), b.ref()) }

// supersede ends the older versions of m's ordering key, or marks them if they are running. It
// clears m.Superseding unless one of them is left for a later transaction.
func (t *tx) supersede(m *message) error {
	q := t.queues[m.Queue]
	m.superseded = true
	older, left, err := t.olderVersions(q, m)
	if err != nil {
		return err
	}

	var pending []core.Replaced
	for _, old := range older {
		// A settlement mark decides what becomes of the message, so ApplyMarks must apply it first.
		if len(pending) == core.MaxReplaced || old.Mark != nil || !t.mayChange(old) {
			t.more = t.more || len(pending) == core.MaxReplaced || t.full()
			left = true
			continue
		}
		if old.State == storage.StatePending {
			pending = append(pending, old.replaced())
			m.takesSlot = m.takesSlot || (old.admitted() && m.InGroup && old.GroupKey == m.GroupKey)
		}
		old.yieldTo(q, m)
	}

	r := core.Replace(storage.Flow(m.Flow), m.ReadyTime, q.Now, pending)
	m.Flow = flow(r.Flow)
	m.ReadyTime = r.ReadyTime
	m.keepsPlace = r.KeepsPlace
	m.cancelled = len(pending)

	err = t.supersedeRefused(q, m)
	m.Superseding = left || m.RefusedBefore != 0
	return err
}

// olderVersions returns the messages that m has yet to supersede, oldest first. more reports that
// there may be others.
func (t *tx) olderVersions(q *queue, m *message) (older []*message, more bool, _ error) {
	// The limit leaves room for a head and a dead letter that are not superseded.
	const limit = core.MaxReplaced + 3
	queries := []query{{index: indexSlot, filter: doc("queue", q.Queue, "slot", slots(m.OrderingKey)), sort: doc("_id.key", 1), limit: limit}}
	if q.Spans.count(stageDead) > 0 {
		dead := inRoles(q.Queue, roleDeadVersion+m.OrderingKey, limit)
		queries = append(queries, dead.where("finishTime", doc("$gt", q.cutoff(stageDead, q.Now))))
	}
	for _, page := range queries {
		found, err := find[message](t.ctx, t.store, page.where("_id.key", doc("$lt", m.ID.Key)))
		if err != nil {
			return nil, false, err
		}
		more = more || len(found) == limit
		for _, old := range found {
			t.track(old)
		}
	}
	for _, old := range t.order {
		if old.Queue == m.Queue && old.OrderingKey == m.OrderingKey && old.ID.Key < m.ID.Key && old.replaceable(q) {
			older = append(older, old)
		}
	}
	slices.SortFunc(older, byPosition)
	return older, more, nil
}

// replaceable reports whether a newer version must change m, now or after its mark is applied.
func (m *message) replaceable(q *queue) bool {
	switch {
	case m.removed:
		return false
	case m.State == storage.StatePending:
		return true
	case m.State == storage.StateSettling:
		return m.Mark.Action != storage.ActionComplete
	case m.State == storage.StateProcessing:
		return m.Flow.ReplacePending && m.Flow.ReplacedBy == storage.Ref{}
	default:
		return m.State == storage.StateDead && m.Flow.ReplacePending && m.retained(q, q.Now)
	}
}

func (m *message) replaced() core.Replaced {
	return core.Replaced{
		Flow:       storage.Flow(m.Flow),
		CreateTime: m.CreateTime,
		ReadyTime:  m.ReadyTime,
		Ready:      m.Stage == stageReady || m.Stage == stageWaiting,
		Delivered:  m.Attempt > 0 || !m.ClaimTime.IsZero(),
	}
}

// yieldTo cancels m in favor of a newer version. A running message is cancelled only if it fails.
func (m *message) yieldTo(q *queue, newer *message) {
	m.Flow.ReplacedBy = newer.ref()
	if m.State != storage.StateProcessing {
		m.finish(q, storage.StateCancelled, storage.DeadReasonNone, q.Now)
		return
	}
	m.Replaced = !m.CancelRequested // a worker that was asked to stop must still be told
	m.CancelRequested = true
}

// supersedeRefused makes the refused versions before m.RefusedBefore wait for ingestion, which
// stores them as cancelled. It takes the newest first, and lowers the bound to the work that is
// left.
func (t *tx) supersedeRefused(q *queue, m *message) error {
	before := m.RefusedBefore
	m.RefusedBefore = 0
	if before == 0 {
		return nil
	}
	if refused, err := t.hasRefused(q); !refused {
		return err
	}
	found, err := find[incoming](t.ctx, t.store, query{
		index: indexRefusedKey,
		filter: doc("queue", q.Name, "wasRefused", true, "orderingKey", m.OrderingKey, "at", doc("$lt", timestampOf(before)),
			"flow", doc("$regex", `"replace_pending":true`), "replacedBy", doc("$exists", false)),
		sort:  doc("at", -1),
		limit: core.MaxReplaced + 1,
	})
	for i, in := range found {
		if i == core.MaxReplaced || t.full() {
			m.RefusedBefore = in.seq() + 1
			t.more = true
			break
		}
		t.changedBytes += in.PayloadBytes
		change := doc("$set", doc("task", taskIngest, "replacedBy", m.ref()), "$unset", doc("refusal", true))
		t.writes = append(t.writes, mongo.NewUpdateOneModel().SetFilter(doc("queue", q.Name, "_id", in.ID)).SetHint(indexID).SetUpdate(change))
	}
	return err
}

// hasRefused reports whether the queue has a message that was refused. It asks once per transaction,
// which usually saves a query for each ordering key.
func (t *tx) hasRefused(q *queue) (bool, error) {
	if refused, known := t.refused[q.Queue]; known {
		return refused, nil
	}
	first, err := findOne[incoming](t.ctx, t.store, query{index: indexRefusedKey, filter: doc("queue", q.Name, "wasRefused", true)})
	t.refused[q.Queue] = first != nil
	return first != nil, err
}
