package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
)

type replayArgs struct {
	QueueID int64
	ClaimID [16]byte
}

type replayedArgs struct {
	replayArgs
	WorkerID string
}

type replayRow struct {
	Token    [16]byte
	WorkerID string
	claimedRow
}

// replay serves a retried Claim request, which has the same claim id as the original request. It
// returns the original request's claims that are still held (C14). found is false if the claim_call
// row that recorded the original request no longer exists.
func (s *Store) replay(ctx context.Context, queueID int64, call storage.ClaimCall) (out storage.ClaimOutcome, now time.Time, found bool, err error) {
	var (
		original claimCallRow
		recorded bool
	)
	args := replayArgs{QueueID: queueID, ClaimID: call.ClaimID}
	find := s.sql.ClaimCalls.optional(claimCallsArgs{QueueID: queueID, ClaimIDs: [][16]byte{call.ClaimID}}, &original, &recorded)

	// This step locks the claim_call row and marks it as replayed. A concurrent Unclaim, which undoes
	// the original request's claims, waits for the lock. It then sees the mark and leaves the claims
	// in place, because the worker is receiving them.
	lock := s.sql.ClaimReplayed.optional(replayedArgs{replayArgs: args, WorkerID: call.WorkerID}, &now, &found)

	reset := func() { out = storage.ClaimOutcome{Status: storage.ClaimReplayed} }
	read := s.sql.ClaimReplay.each(args, reset, func(row *replayRow) error {
		m, err := row.message(queueID, row.WorkerID)
		out.Messages = append(out.Messages, storage.Claimed{Message: m, Token: row.Token})
		return err
	})

	if err := s.write(ctx, "claim: replay", find, lock, read); err != nil {
		return storage.ClaimOutcome{}, time.Time{}, false, err
	}

	// A request that brings another worker's claim id is not a retry.
	if recorded && original.WorkerID != call.WorkerID {
		now, err := s.Now(ctx)
		return storage.ClaimOutcome{Status: storage.ClaimIDReused}, now, true, err
	}
	return out, now, found, nil
}
