package mongodb

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error) {
	// A version that was replaced while it ran must not follow the newer one (DB4).
	seen := slices.DeleteFunc(core.InState(p.Messages, storage.StateDead), func(m storage.Message) bool {
		return m.Flow.ReplacedBy != storage.Ref{}
	})
	var skipped []storage.Ref
	res, err := s.changeInBulk(ctx, "redrive", p.QueueID, seen, func(t *tx, q *queue, batch []*message) (err error) {
		if skipped, err = t.cancelledCallbacks(batch); err != nil {
			return err
		}
		batch = slices.DeleteFunc(batch, func(m *message) bool { return slices.Contains(skipped, m.ref()) })
		for i, m := range batch {
			m.redrive(q, p.MaxAttempts, t.now.Add((p.Delay + time.Duration(i)*p.Step).Truncate(tick)), t.now)
		}
		return nil
	})
	res.Changed = slices.DeleteFunc(res.Changed, func(ref storage.Ref) bool { return slices.Contains(skipped, ref) })
	res.Ready = len(res.Changed) > 0
	return res, err
}

// cancelledCallbacks returns the callbacks among ms that their batches would never release (F7).
func (t *tx) cancelledCallbacks(ms []*message) (refs []storage.Ref, _ error) {
	callbacks := slices.DeleteFunc(slices.Clone(ms), func(m *message) bool { return m.Flow.AfterBatch == "" })
	keys := core.Map(callbacks, func(m *message) core.Key { return core.Key{QueueID: m.Queue, Name: m.Flow.AfterBatch} })
	if err := t.loadBatches(keys); err != nil {
		return nil, err
	}
	for i, m := range callbacks {
		if t.records[keys[i]].Cancelled {
			refs = append(refs, m.ref())
		}
	}
	return refs, nil
}

// redrive makes a dead or canceled message pending and allows it the given number of further
// attempts. If attempts is 0, the number is the queue's MaxAttempts setting.
func (m *message) redrive(q *queue, attempts int32, ready, now time.Time) {
	m.InheritsLimit = attempts == 0
	m.LimitBase = m.Attempt
	if m.InheritsLimit {
		attempts = q.Settings.MaxAttempts
	}
	m.MaxAttempts = 0
	if attempts > 0 {
		m.MaxAttempts = int32(min(int64(m.Attempt)+int64(attempts), math.MaxInt32))
	}
	if m.expired(now) {
		m.ExpireTime = time.Time{}
	}
	if m.Action != 0 {
		m.Token = nil // keep the token only if the claim ended by lease expiry (S8)
		m.Action = 0
	}
	m.State = storage.StatePending
	m.DeadReason = storage.DeadReasonNone
	if m.ReasonCode == storage.CodeUnhandled {
		m.ReasonCode = ""
	}
	m.FinishTime = time.Time{}
	m.schedule(ready, now)
	m.Flow = flow(storage.Flow(m.Flow).Revived())
	if m.ordered() || m.Flow.AfterBatch != "" {
		m.park()
	}
}
