package sqlengine

import (
	"cmp"
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qClaimCallLock     statement = "claim_call_lock"
	qClaimCallAdd      statement = "claim_call_add"
	qClaimCallRecord   statement = "claim_call_record"
	qClaimCallReplayed statement = "claim_call_replayed"
	qClaimCallDrop     statement = "claim_call_drop"
	qClaimReplay       statement = "claim_replay"
)

// claimIDs returns the batch's claim ids as rows for a list argument. If include is not nil, it
// returns only the ids of requests for which include is true.
func (c *claimer) claimIDs(include func(i int) bool) [][]any {
	var list [][]any
	for i, call := range c.params.Calls {
		if call.ClaimID != (storage.ClaimID{}) && (include == nil || include(i)) {
			list = append(list, []any{c.tokenText(call.ClaimID)})
		}
	}
	return list
}

func (c *claimer) tokenText(id [16]byte) string { return c.session.store.engine.Values.TokenText(id) }

// storedCall is a row of the claim_call table, which records the claims granted for each claim id.
// held lists those claims, as encoded by core.EncodeClaims.
type storedCall struct {
	worker   string
	replayed bool
	held     []byte
}

// replay answers the Claim requests whose claim ids were used before (C14) and reports whether it
// changed any row. It locks the requests' claim_call rows and flags them as replayed, so that
// Store.Unclaim cannot undo the claims that this response delivers. If Store.Unclaim has already
// deleted a request's row, the request is treated as new.
func (c *claimer) replay(ctx context.Context) (wrote bool, err error) {
	if !c.hasReplay {
		return false, nil
	}

	calls := make(map[storage.ClaimID]storedCall)
	err = c.session.each(ctx, qClaimCallLock, args(arg("queue_id", c.params.QueueID), c.session.list(c.claimIDs(nil))), func(rows Row) error {
		var id storage.ClaimID
		var call storedCall
		err := rows.Scan(c.session.store.engine.Values.ScanToken((*[16]byte)(&id)), &call.worker, &call.replayed, &call.held)
		calls[id] = call
		return err
	})
	if err != nil {
		return false, err
	}

	var list [][]any
	for i, call := range c.params.Calls {
		stored, ok := calls[call.ClaimID]
		switch {
		case !ok || call.ClaimID == (storage.ClaimID{}):
		case stored.worker != call.WorkerID:
			c.res.Calls[i].Status = storage.ClaimIDReused
		default:
			c.res.Calls[i].Status = storage.ClaimReplayed
			for _, h := range core.DecodeClaims(c.params.QueueID, stored.held) {
				list = append(list, []any{core.IDOf(h.Ref.Position), c.tokenText(h.Token)})
			}
		}
	}

	found := make(map[storage.Token]storage.Claimed, len(list))
	if len(list) > 0 {
		live := newLiveScanner(c.session.store.engine.Values)
		// Read the clock again. The original request may have committed since the probe method ran,
		// so its leases may have started after the time in c.res.Now.
		err = c.session.pipeline(ctx, clockStep(&c.res.Now), queryStep(qClaimReplay, args(arg("queue_id", c.params.QueueID), c.session.list(list)), func(rows Row) error {
			m, err := live.scanClaimed(rows)
			found[m.Token] = m
			return err
		}))
	}
	if err != nil {
		return false, err
	}

	for i, call := range c.params.Calls {
		if c.res.Calls[i].Status != storage.ClaimReplayed {
			continue
		}
		for _, h := range core.DecodeClaims(c.params.QueueID, calls[call.ClaimID].held) {
			if m, ok := found[h.Token]; ok {
				c.res.Calls[i].Messages = append(c.res.Calls[i].Messages, m)
			}
		}
	}

	// A replay that returns nothing must not keep Store.Unclaim from refunding expired claims.
	received := c.claimIDs(func(i int) bool {
		return len(c.res.Calls[i].Messages) > 0 && !calls[c.params.Calls[i].ClaimID].replayed
	})
	if len(received) == 0 {
		return false, nil
	}
	return true, c.session.execExpect(ctx, qClaimCallReplayed, len(received), arg("queue_id", c.params.QueueID), c.session.list(received))
}

// reserveClaimIDs prepares the insert of a claim_call row for each new claim id. The primary key
// serializes concurrent requests with the same id (C14): the second insert waits and then fails as
// a duplicate. The second request then starts over and returns the first request's claims.
func (c *claimer) reserveClaimIDs() {
	var list [][]any
	for i, call := range c.params.Calls {
		if call.ClaimID != (storage.ClaimID{}) && c.res.Calls[i].Status == storage.ClaimServed {
			list = append(list, []any{c.tokenText(call.ClaimID), call.WorkerID})
		}
	}
	if len(list) == 0 {
		return
	}

	// Sort to avoid a deadlock between batches that share several ids.
	slices.SortFunc(list, func(x, y []any) int { return cmp.Compare(x[0].(string), y[0].(string)) })
	c.reservations = []step{expectStep(qClaimCallAdd, len(list), arg("queue_id", c.params.QueueID), c.session.list(list))}
}

// recordCalls returns the steps that store the granted claims in each Claim request's claim_call
// row, and delete the rows of requests that received no messages.
func (c *claimer) recordCalls() (steps []step) {
	var got, none [][]any
	for i, call := range c.params.Calls {
		out := c.res.Calls[i]
		switch {
		case call.ClaimID == (storage.ClaimID{}) || out.Status != storage.ClaimServed:
		case len(out.Messages) == 0:
			none = append(none, []any{c.tokenText(call.ClaimID)})
		default:
			held := c.session.store.engine.Values.BytesText(core.EncodeClaims(out.Messages))
			got = append(got, []any{c.tokenText(call.ClaimID), held})
		}
	}

	if len(got) > 0 {
		steps = append(steps, expectStep(qClaimCallRecord, len(got), arg("queue_id", c.params.QueueID), c.session.list(got)))
	}
	if len(none) > 0 {
		steps = append(steps, expectStep(qClaimCallDrop, len(none), arg("queue_id", c.params.QueueID), c.session.list(none)))
	}
	return steps
}
