package postgres

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// claimDriver implements core.ClaimDriver. It is a separate type so that the interface's methods do
// not become part of Store's API.
type claimDriver struct{ *Store }

// Settle implements storage.Messages.
func (s *Store) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	return s.fence.Settle(ctx, p)
}

// WaitRow implements core.ClaimDriver.
func (s claimDriver) WaitRow(ctx context.Context, ref storage.Ref) error {
	return s.waitRow(ctx, "settle", ref)
}

// TrySettle implements core.ClaimDriver in one round trip. If the messages have ordering keys, it
// locks the keys first and afterward makes each key's next message claimable.
func (s claimDriver) TrySettle(ctx context.Context, items []storage.Settlement, mode core.LockMode) (storage.SettleResult, error) {
	out := storage.SettleResult{Items: make([]storage.Settled, len(items))}
	var keyedRefs []storage.Ref
	if core.Keyed(items[0].Ref) {
		keyedRefs = core.Map(items, func(it storage.Settlement) storage.Ref { return it.Ref })
	}
	// A batch that has only completions without a result payload can use a much cheaper statement.
	simple := !slices.ContainsFunc(items, func(it storage.Settlement) bool { return it.Action != storage.ActionComplete || it.Result != nil })
	var steps []step
	switch {
	case mode.WaitForRow:
		steps = []step{settleStep(s.sql["settle_wait"], items, &out)}
	case simple && keyedRefs != nil:
		steps = []step{lockRefs(s.sql["lock_keys"], keyedRefs, mode.KeyTimeout), s.completeStep(items, true, &out)}
		steps = slices.Concat(steps, s.advanceKeys(keyedRefs...), s.admitIf(hasMember(keyedRefs...), &out.Ready))
	case simple:
		steps = []step{s.completeStep(items, false, &out)}
	case keyedRefs != nil:
		steps = s.withKeys(keyedRefs, mode.KeyTimeout, &out.Ready, settleStep(s.sql["settle"], items, &out))
	default:
		steps = []step{settleStep(s.sql["settle"], items, &out)}
	}
	err := s.write(ctx, "settle", steps...)
	return out, err
}

// settleStep returns a step that runs sql, a variant of "settle". The step stores a result in out
// for each settlement whose message row it was able to lock.
func settleStep(sql string, items []storage.Settlement, out *storage.SettleResult) step {
	n := len(items)
	ids, positions, tokens, actions := make([]int64, n), make([]int64, n), make([][16]byte, n), make([]int16, n)
	delays, errs, reasons, results := make([]*int64, n), make([]*string, n), make([]*string, n), make([][]byte, n)
	for i := range items {
		it := &items[i]
		ids[i], positions[i], tokens[i], actions[i] = it.Ref.QueueID, it.Ref.Position, it.Token, int16(it.Action)
		if it.Action == storage.ActionRelease || (it.Action == storage.ActionRetry && it.HasDelay) {
			delays[i] = new(max(it.Delay, 0).Microseconds())
		}
		errs[i], reasons[i], results[i] = nullText(it.Error), nullText(it.ReasonCode), it.Result
	}
	return step{
		sql: sql, args: append([]any{ids, positions, tokens, actions, delays, errs, reasons, results}, checkpointArgs(items, core.SettledCheckpoint)...),
		scan: scanEach(func() { clear(out.Items) }, func(r pgx.Rows) error {
			row := rawRow(r)
			out.Now = row.time(0)
			switch i := row.int(1) - 1; {
			case i < 0: // the statement locked none of the messages
			case row.null(2):
				out.Items[i] = storage.Settled{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
			default:
				out.Items[i] = storage.Settled{
					Status: storage.ItemApplied, Outcome: storage.Outcome(row.int(2)), DeadReason: storage.DeadReason(row.int(3)),
					SettleTime: row.time(4), AvailableTime: row.time(5),
				}
			}
			return row.err
		}),
	}
}

func nullText(s string) *string {
	if s == "" {
		return nil
	}
	kept := s // &s would allocate even for the empty string
	return &kept
}
