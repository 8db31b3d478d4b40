package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qMaintainCalls  statement = "maintain_calls"
	qMaintainHeld   statement = "maintain_held"
	qMaintainDelete statement = "maintain_delete"
)

// Maintain deletes in small transactions and leaves any remainder for its next run.
const (
	maintainBatch   = 200
	maintainBatches = 50
	// claimIDRetention is how long a claim id remains available for replay (C14).
	maintainAge = time.Hour
)

// oldCall is a claim_call row older than claimIDRetention.
type oldCall struct {
	queueID int32
	claimID [16]byte
	time    time.Time
	held    []byte
}

// Maintain implements storage.Maintenance. It deletes expired claim_call rows, oldest first, except
// those that still hold a message.
func (s *Store) Maintain(ctx context.Context) error {
	from := oldCall{time: earliest}
	for range maintainBatches {
		var calls, gone []oldCall
		err := s.read(ctx, "maintain claim calls", func(c *session) error {
			now, err := c.now(ctx)
			if err != nil {
				return err
			}
			if calls, err = c.oldCalls(ctx, from, now.Add(-maintainAge)); err != nil {
				return err
			}
			gone, err = c.notHeld(ctx, calls)
			return err
		})
		if err != nil {
			return err
		}
		if len(gone) > 0 {
			if err := s.removeCalls(ctx, gone); err != nil {
				return err
			}
		}
		if len(calls) < maintainBatch {
			return nil
		}
		from = calls[len(calls)-1]
	}
	return nil
}

// oldCalls reads the next page of calls after from, in time order, up to the given time.
func (c *session) oldCalls(ctx context.Context, from oldCall, until time.Time) ([]oldCall, error) {
	v := c.s.engine.Values
	var calls []oldCall
	by := args(a("after_time", v.Time(from.time)), a("after_queue_id", from.queueID), a("until", v.Time(until)), a("limit", int64(maintainBatch)))
	err := c.each(ctx, qMaintainCalls, by, func(rows *sql.Rows) error {
		var k oldCall
		err := rows.Scan(&k.queueID, v.ScanToken(&k.claimID), &k.time, &k.held)
		k.time = k.time.UTC()
		calls = append(calls, k)
		return err
	})
	return calls, err
}

// inactiveCalls returns the calls that no longer hold any message.
func (c *session) notHeld(ctx context.Context, calls []oldCall) ([]oldCall, error) {
	var gone []oldCall
	for len(calls) > 0 {
		// Check about 1000 claims per statement.
		n := 0
		var rows [][]any
		for n < len(calls) && (n == 0 || len(rows) < 1000) {
			for _, h := range core.DecodeClaims(calls[n].queueID, calls[n].held) {
				rows = append(rows, []any{n, idOf(h.Ref.Position), c.s.engine.Values.TokenText(h.Token)})
			}
			n++
		}
		live, err := c.idsOf(ctx, qMaintainHeld, c.list(rows))
		if err != nil {
			return nil, err
		}
		for i, call := range calls[:n] {
			if !live[int64(i)] {
				gone = append(gone, call)
			}
		}
		calls = calls[n:]
	}
	return gone, nil
}

// removeCalls deletes claim calls. Matching on the time protects ids that were reused meanwhile.
func (s *Store) removeCalls(ctx context.Context, gone []oldCall) error {
	return s.write(ctx, "maintain claim calls", func(c *session) (verdict, error) {
		rows := make([][]any, len(gone))
		for i, k := range gone {
			rows[i] = []any{k.queueID, s.engine.Values.TokenText(k.claimID), instant(k.time)}
		}
		n, err := c.change(ctx, qMaintainDelete, c.list(rows))
		return verdict(n > 0), err
	})
}
