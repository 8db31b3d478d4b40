package mongodb

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Revoke implements storage.Operator.
func (s *Store) Revoke(ctx context.Context, p storage.RevokeParams) (res storage.RevokeResult, err error) {
	t, err := s.withMessage(ctx, "revoke", p.Ref, func(t *tx, q *queue, m *message) {
		res = storage.RevokeResult{Now: t.now}
		// Fence: an operator has no token, so the claim time identifies the claim. Its lease must
		// be live.
		if m.State != storage.StateProcessing || !m.ClaimTime.Equal(p.ClaimTime) || !t.fence(m) {
			return
		}

		rec := core.Record{Action: storage.ActionRevoke, SettleTime: t.now}
		rec.Outcome, rec.DeadReason = core.DecideRevoke(p.Refund, m.attempt(t.now))
		res.Revoked = true
		res.WorkerID = m.WorkerID
		res.Ready = rec.Outcome == storage.OutcomeReleased

		m.recordFailure(storage.AttemptRevoked, t.now, "")
		token := storage.Token(m.Token)
		if p.Refund {
			m.Attempt--
		}
		if res.Ready {
			m.release(t.now, t.now)
		} else {
			m.finish(q, core.StateAfter(rec.Outcome), rec.DeadReason, t.now)
		}
		t.record(q, m, token, rec)
	})
	if err != nil {
		return storage.RevokeResult{}, err
	}

	if !res.Revoked {
		res.Message, err = s.GetMessage(ctx, p.Ref, false) // read it again: the transaction did not load its Result field
		return res, err
	}

	res.Message = t.messages[messageID(p.Ref)].public(view{t.queues[p.Ref.QueueID], t.now}, false)
	res.Ready = res.Ready || len(t.ready) > 0
	return res, nil
}
