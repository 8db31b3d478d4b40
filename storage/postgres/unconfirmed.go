package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// unconfirmedError is the error of a claim statement that may have committed.
type unconfirmedError struct {
	error
	request *claimRequest
}

func (e *unconfirmedError) Unwrap() error { return e.error }

// failed attaches b, which may be nil, to the error of its statement if the outcome is unknown.
func (b *claimRequest) failed(err error) error {
	if b != nil && errors.Is(err, storage.ErrOutcomeUnknown) {
		return &unconfirmedError{err, b}
	}
	return err
}

type writersArgs struct{ Transactions []string }

type findClaimsArgs struct {
	QueueID   int64
	Tokens    [][16]byte
	ElapsedUS int64
}

type foundClaimRow struct {
	Index      int // into the tokens
	Position   int64
	CreateTime time.Time
}

// findUnconfirmed returns [storage.ClaimResult.FindUnconfirmed] for b. A statement selects, leases
// and commits in one round trip, so only its tokens are known if the response is lost.
func (s *Store) findUnconfirmed(p storage.ClaimParams, b *claimRequest, began time.Time) func(context.Context) ([]storage.ClaimOutcome, error) {
	return func(ctx context.Context) (calls []storage.ClaimOutcome, err error) {
		// The claim may not have committed yet, so first wait for the writers that are now running.
		var writers []string
		for range (retry.Policy{Delay: 5 * time.Millisecond, MaxDelay: 200 * time.Millisecond}).Attempts(ctx) {
			running := s.sql.RunningWriters.one(writersArgs{Transactions: writers}, &writers)
			if err := s.read(ctx, "find claims", running); err != nil {
				return nil, err
			}
			if len(writers) == 0 {
				break
			}
		}

		args := findClaimsArgs{QueueID: p.QueueID, Tokens: b.tokens, ElapsedUS: time.Since(began).Microseconds()}
		reset := func() { calls = core.ServedCalls(len(p.Calls)) }
		err = s.read(ctx, "find claims", s.sql.FindClaims.each(args, reset, func(row *foundClaimRow) error {
			ref := storage.Ref{QueueID: p.QueueID, Position: row.Position, Created: row.CreateTime.UnixMicro()}
			call := &calls[b.todo[b.callOf[row.Index]-1]]
			call.Messages = append(call.Messages, storage.Claimed{Message: storage.Message{Ref: ref}, Token: b.tokens[row.Index]})
			return nil
		}))
		return calls, err
	}
}
