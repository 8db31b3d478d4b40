package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qMaintainCalls  statement = "maintain_calls"
	qMaintainHeld   statement = "maintain_held"
	qMaintainDelete statement = "maintain_delete"
)

// maintainBatch is the maximum number of claim_call rows that one transaction deletes.
const maintainBatch = 200

// oldCall is a row of the claim_call table that is older than core.ClaimIDRetention. Each row
// records the claims granted to one request, so that a retry of the request gets the same claims.
type oldCall struct {
	queueID int64
	claimID [16]byte
	time    time.Time
	held    []byte
}

// Maintain implements storage.Maintenance. It deletes rows older than core.ClaimIDRetention, oldest
// first, from the claim_call table, which records the claims granted to each request. It keeps a
// row while a worker still holds any of the row's claims.
func (s *Store) Maintain(ctx context.Context) error {
	from := oldCall{time: earliest}
	return core.RunSteps(ctx, core.Step{Name: "claim_call", Batch: func(ctx context.Context) (bool, error) {
		var calls, inactive []oldCall
		err := s.read(ctx, "maintain claim calls", func(c *session) error {
			now, err := c.now(ctx)
			if err != nil {
				return err
			}

			if calls, err = c.oldCalls(ctx, from, now.Add(-core.ClaimIDRetention)); err != nil {
				return err
			}
			inactive, err = c.inactiveCalls(ctx, calls)
			return err
		})
		if err == nil && len(inactive) > 0 {
			err = s.removeCalls(ctx, inactive)
		}
		if err != nil {
			return false, err
		}
		if len(calls) < maintainBatch {
			return false, nil
		}
		from = calls[len(calls)-1]
		return true, nil
	}})
}

// oldCalls reads the next batch of claim_call rows, oldest first. The from argument is the last row
// of the previous batch. Rows newer than the until argument are excluded.
func (c *session) oldCalls(ctx context.Context, from oldCall, until time.Time) ([]oldCall, error) {
	v := c.store.engine.Values
	var calls []oldCall
	params := args(arg("after_time", v.Time(from.time)), arg("after_queue_id", from.queueID), arg("after_claim_id", v.Token(from.claimID)),
		arg("until", v.Time(until)), arg("limit", int64(maintainBatch)))
	err := c.each(ctx, qMaintainCalls, params, func(rows Row) error {
		var k oldCall
		err := rows.Scan(&k.queueID, v.ScanToken(&k.claimID), &k.time, &k.held)
		k.time = k.time.UTC()
		calls = append(calls, k)
		return err
	})
	return calls, err
}

// inactiveCalls returns the claim_call rows whose claims have all ended.
func (c *session) inactiveCalls(ctx context.Context, calls []oldCall) ([]oldCall, error) {
	var inactive []oldCall
	for len(calls) > 0 {
		// Check about 1000 claims per statement.
		n := 0
		var rows [][]any
		for n < len(calls) && (n == 0 || len(rows) < 1000) {
			for _, h := range core.DecodeClaims(calls[n].queueID, calls[n].held) {
				rows = append(rows, []any{n, core.IDOf(h.Ref.Position), c.store.engine.Values.TokenText(h.Token)})
			}
			n++
		}

		live, err := c.queryIDSet(ctx, qMaintainHeld, c.list(rows))
		if err != nil {
			return nil, err
		}

		for i, call := range calls[:n] {
			if !live[int64(i)] {
				inactive = append(inactive, call)
			}
		}
		calls = calls[n:]
	}
	return inactive, nil
}

// removeCalls deletes the given claim_call rows. It also matches on each row's timestamp, so that
// it does not delete a newer row with the same claim id.
func (s *Store) removeCalls(ctx context.Context, inactive []oldCall) error {
	return s.writeBulk(ctx, "maintain claim calls", func(c *session) (txAction, error) {
		rows := make([][]any, len(inactive))
		for i, k := range inactive {
			rows[i] = []any{k.queueID, s.engine.Values.TokenText(k.claimID), jsonTime(k.time)}
		}
		n, err := c.exec(ctx, qMaintainDelete, c.list(rows))
		return txAction(n > 0), err
	})
}
