package core

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Record is a settlement as stored in the database. A zero Action means that no settlement is
// stored.
type Record struct {
	Action        storage.Action
	Outcome       storage.Outcome
	DeadReason    storage.DeadReason
	SettleTime    time.Time
	AvailableTime time.Time
	FollowUps     []storage.Ref
}

// Facts is the stored state of one claim, which is identified by a message and a token. A backend
// reads it to find out why a settlement or renewal matched no row.
type Facts struct {
	// Found reports that the message is live or still retained. Locked reports that its row
	// could not be read because another transaction has locked it.
	Found, Locked bool
	// TokenMatches reports that the message's row carries the claim's token.
	TokenMatches bool
	State        storage.State
	Attempt      int32
	// Row is the settlement stored in the message's own row: either the one that finished the
	// message or a settlement mark (E12). History is the token's entry in the settlement history.
	Row, History Record
	// OtherTokens reports that the history has entries for other claims of the message.
	OtherTokens bool
}

// Held reports whether the claim may still be valid. It ignores the lease: a transaction that has
// locked the row may be about to commit a renewal, so expiry is certain only under the row lock.
func (f *Facts) Held() bool {
	return f.Locked || f.State == storage.StateProcessing && f.TokenMatches
}

// Settled returns the result of a settlement that the fence rejected. A retry of a recorded
// settlement gets the original result (S5); a different action gets only the outcome (S6).
// Otherwise the result says why the claim was lost (S8).
func (f *Facts) Settled(action storage.Action) storage.Settled {
	rec := f.History
	if rec.Action == 0 && f.TokenMatches {
		rec = f.Row
	}
	switch {
	case rec.Action == 0 && !f.Found:
		return storage.Settled{Status: storage.ItemNotFound}
	case rec.Action == 0:
		return storage.Settled{Status: storage.ItemLost, Cause: f.lostCause()}
	case rec.Action == storage.ActionRevoke:
		return storage.Settled{Status: storage.ItemLost, Cause: storage.LostRevoked}
	case rec.Action != action:
		return storage.Settled{Status: storage.ItemSettled, Outcome: rec.Outcome}
	}
	return storage.Settled{
		Status: storage.ItemAlreadySettled, Outcome: rec.Outcome, DeadReason: rec.DeadReason,
		SettleTime: rec.SettleTime, AvailableTime: rec.AvailableTime, FollowUps: rec.FollowUps,
	}
}

// Renewed returns the result of a renewal that the fence rejected (S8, S12).
func (f *Facts) Renewed() storage.Renewed {
	s := f.Settled(0)
	return storage.Renewed{Status: s.Status, Cause: s.Cause, Outcome: s.Outcome}
}

func (f *Facts) lostCause() storage.LostCause {
	switch {
	case f.State == storage.StateCancelled:
		return storage.LostCancelled
	case f.TokenMatches:
		return storage.LostLeaseExpired
	case f.State != storage.StatePending, f.Attempt > 0 && f.OtherTokens:
		// Expired tokens are not stored, so they are indistinguishable from tokens that were never
		// issued, and both get this cause. A pending message with Attempt == 0 is excluded because
		// an expired claim would have counted as an attempt.
		return storage.LostSuperseded
	default:
		return storage.LostNotClaimed
	}
}
