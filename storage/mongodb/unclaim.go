package mongodb

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Unclaim implements storage.Messages.
func (s *Store) Unclaim(ctx context.Context, p storage.UnclaimParams) (res storage.UnclaimResult, err error) {
	err = s.write(ctx, "unclaim", p.QueueID, func(t *tx, q *queue) error {
		res = storage.UnclaimResult{Now: t.now}

		var call []id[[]byte]
		if p.ClaimID != (storage.ClaimID{}) {
			records, err := findIDs[claimCall](t.ctx, s, q.Queue, []id[[]byte]{claimCallID(q.Queue, p.ClaimID)}, false)
			if err != nil || (len(records) > 0 && records[0].Replayed) {
				return err
			}
			call = core.Map(records, func(r *claimCall) id[[]byte] { return r.ID })
		}

		if err := t.load(q.Queue, core.Map(p.Claims, heldRef), false); err != nil {
			return err
		}

		for _, h := range p.Claims {
			// Fence: only the current claim's token can undo the claim. Its lease may have expired.
			switch m := t.messages[messageID(h.Ref)]; {
			case m == nil:
			case t.locked[m.ID]:
				return storage.ErrLocked
			case !m.claimedWith(h.Token):
				// The claim may still be about to commit, and an earlier Unclaim may not be durable yet.
				t.checks = append(t.checks, m)
				t.commit = true
				if kept, found := core.WithoutLapse(m.FailedAttempts, p.ClaimTimes[h.Ref]); found {
					m.Attempt--
					m.FailedAttempts = kept
				}
			default:
				m.Attempt--
				m.ClaimTime = time.Time{}
				m.release(t.now, t.now)
				if m.Replaced {
					m.terminate(q, t.now)
				}
				res.Unclaimed++
			}
		}

		if res.Unclaimed > 0 {
			t.deleteRecords(q, stageClaim, call)
		}
		return nil
	})
	if err != nil {
		res = storage.UnclaimResult{}
	}

	return res, ignoreDeleted(err)
}
