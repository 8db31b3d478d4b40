package core

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Record is the stored form of a settlement, the operation that ended a claim. A zero Action means
// that no settlement is stored.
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
	// Found reports that the message is unfinished, or finished and not yet deleted. Locked reports
	// that its row could not be read because another transaction has locked it.
	Found, Locked bool
	// TokenMatches reports that the message's row carries the claim's token.
	TokenMatches bool
	State        storage.State
	Attempt      int32
	// Row is the settlement stored in the message's own row: either the one that finished the
	// message or one that a client transaction recorded (E12). History is the settlement stored for
	// the claim's token in the separate history of ended claims.
	Row, History Record
	// OtherTokens reports that the settlement history has entries for other claims of the message.
	OtherTokens bool
}

// SameMessage reports whether the row that f describes is the message ref, and not another message
// that reuses its position (I4). The created argument is the row's create time. The row is the same
// message if created equals ref.Created or the row has the claim's token.
func (f *Facts) SameMessage(ref storage.Ref, created time.Time) bool {
	return f.TokenMatches || created.UnixMicro() == ref.Created
}

// Held reports whether the claim may still be valid. It ignores the lease: a transaction that has
// locked the row may be about to commit a renewal, so expiry is certain only under the row lock.
func (f *Facts) Held() bool {
	return f.Locked || (f.State == storage.StateProcessing && f.TokenMatches)
}

// Settled returns the result for a settlement that failed the token and lease check. If the claim
// was already settled with the same action, it returns the original result (S5). If the claim was
// settled with a different action, it reports only that settlement's outcome (S6). Otherwise it
// reports why the claim was lost (S8).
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

// Renewed returns the result for a renewal that failed the token and lease check (S8, S12).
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
		// Neither the row nor the history has this token. Either the token was never issued, or its
		// claim expired and a later claim overwrote it. The two cases cannot be told apart, so both
		// report LostSuperseded.
		return storage.LostSuperseded
	default:
		return storage.LostNotClaimed
	}
}
