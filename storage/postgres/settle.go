package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// claimDriver implements core.ClaimDriver. It is a separate type so that the interface's methods do
// not become part of Store's API.
type claimDriver struct{ *Store }

// Settle implements storage.Messages.
func (s *Store) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	return s.claimWriter.Settle(ctx, p)
}

// WaitRow implements core.ClaimDriver.
func (s claimDriver) WaitRow(ctx context.Context, ref storage.Ref) error {
	return s.waitRow(ctx, "settle", ref)
}

// TrySettle implements core.ClaimDriver, in one round trip if the messages have no keys. Otherwise
// it locks their ordering keys first, and afterward makes each key's next message claimable.
func (s claimDriver) TrySettle(ctx context.Context, items []storage.Settlement, mode core.LockMode) (storage.SettleResult, error) {
	out := storage.SettleResult{Items: make([]storage.Settled, len(items))}

	// A batch that has only completions without a result or an error can use a much cheaper statement.
	simple := !slices.ContainsFunc(items, func(it storage.Settlement) bool {
		return it.Action != storage.ActionComplete || it.Result != nil || it.Error != ""
	})
	keyed := core.Keyed(items[0].Ref)

	var err error
	switch {
	case mode.WaitForRow:
		err = s.write(ctx, "settle", settleStep(&s.sql.SettleWait, items, &out))
	case simple && keyed:
		err = s.completeKeyed(ctx, items, mode.KeyTimeout, &out)
	case simple:
		args, read := completeReader(items, &out)
		err = s.write(ctx, "settle", s.sql.Complete.each(args, nil, read))
	case keyed:
		var t *transaction
		t, err = s.change(ctx, "settle", func(t *transaction) []step {
			return t.withKeys(settledRefs(items), mode.KeyTimeout, settleStep(&s.sql.Settle, items, &out))
		})
		out.Ready = t.ready
	default:
		err = s.write(ctx, "settle", settleStep(&s.sql.Settle, items, &out))
	}
	return out, err
}

func settledRefs(items []storage.Settlement) []storage.Ref {
	return core.Map(items, func(it storage.Settlement) storage.Ref { return it.Ref })
}

type settleArgs struct {
	heldArgs
	Actions             []int16
	DelaysUS            []*int64
	Errors, ReasonCodes []*string
	Results             [][]byte
}

type settleRow struct {
	Now                       time.Time
	Ord                       int             // 0 if the statement locked none of the messages
	Outcome                   storage.Outcome // OutcomeNone if the lease had expired
	DeadReason                storage.DeadReason
	SettleTime, AvailableTime time.Time
}

// settleStep returns a step that runs a variant of "settle". The step stores a result in out for
// each settlement whose message row it was able to lock.
func settleStep(settle *statement[settleArgs, settleRow], items []storage.Settlement, out *storage.SettleResult) step {
	n := len(items)
	args := settleArgs{
		heldArgs:    newHeldArgs(n),
		Actions:     make([]int16, n),
		DelaysUS:    make([]*int64, n),
		Errors:      make([]*string, n),
		ReasonCodes: make([]*string, n),
		Results:     make([][]byte, n),
	}
	for i := range items {
		it := &items[i]
		args.add(it.Ref, it.Token)
		args.Actions[i] = int16(it.Action)
		explicitDelay := (it.Action == storage.ActionRelease && !it.KeepsPlace()) || (it.Action == storage.ActionRetry && it.HasDelay)
		if explicitDelay {
			args.DelaysUS[i] = new(max(it.Delay, 0).Microseconds())
		}
		args.Errors[i] = nullText(it.Error)
		args.ReasonCodes[i] = nullText(it.ReasonCode)
		args.Results[i] = it.Result
	}

	reset := func() { clear(out.Items) }
	return settle.each(args, reset, func(row *settleRow) error {
		out.Now = row.Now
		switch i := row.Ord - 1; {
		case i < 0:
		case row.Outcome == storage.OutcomeNone:
			out.Items[i] = storage.Settled{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
		default:
			out.Items[i] = storage.Settled{
				Status:        storage.ItemApplied,
				Outcome:       row.Outcome,
				DeadReason:    row.DeadReason,
				SettleTime:    row.SettleTime,
				AvailableTime: row.AvailableTime,
			}
		}
		return nil
	})
}

func nullText(s string) *string {
	if s == "" {
		return nil
	}
	kept := s // &s would allocate even for the empty string
	return &kept
}
