package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type completeRow struct {
	Now, SettleTime time.Time
	Count           int
	// Unless every message was completed, these list the positions of those that were, and of those
	// whose lease had expired.
	Applied, Expired []int64
}

type completeKeyedArgs struct {
	heldArgs
	Reports bool
}

type completeKeyedRow struct {
	completeRow
	ReadyQueues, PostponedKeys []int64
}

// completeKeyed applies completions without a result payload to keyed messages. If they have only
// ordering keys, it takes one round trip. Such a transaction locks no group, so if a key's next
// message belongs to a group, a second transaction makes that message the key's head.
func (s *Store) completeKeyed(ctx context.Context, items []storage.Settlement, wait storage.LockWait, out *storage.SettleResult) error {
	var postponed []int64
	refs := settledRefs(items)
	claims, read := completeReader(items, out)
	args := completeKeyedArgs{heldArgs: claims, Reports: slices.ContainsFunc(refs, isCounted)}

	t, err := s.change(ctx, "settle", func(t *transaction) []step {
		complete := s.sql.CompleteKeyed.each(args, nil, func(row *completeKeyedRow) error {
			t.ready = row.ReadyQueues
			postponed = row.PostponedKeys
			return read(&row.completeRow)
		})
		return slices.Concat([]step{lockRefs(&s.sql.LockKeys, refs, wait), complete}, s.advanceKeys(refs...), t.finishIf(args.Reports))
	})
	out.Ready = t.ready
	if err != nil {
		return err
	}
	if len(postponed) == 0 {
		return nil
	}

	// The completions are committed, so a failure from here on does not fail the call.
	repaired, _, err := s.repairOrderingKeys(ctx, postponed)
	if err != nil {
		s.log.DebugContext(ctx, "cannot promote members of groups; the key sweep will retry", "error", err)
	}
	out.Ready = core.Union(out.Ready, repaired.Ready...)
	return nil
}

// completeReader returns the arguments of "complete", which is a faster form of "settle", and the
// function that stores its row in out. If several items refer to the same message, it sends only
// the first and leaves the status of the others unset.
func completeReader(items []storage.Settlement, out *storage.SettleResult) (heldArgs, func(*completeRow) error) {
	args, sent := distinctClaims(items)
	return args, func(row *completeRow) error {
		clear(out.Items)
		out.Now = row.Now

		done := completedAt(row.SettleTime)
		if row.Count == len(sent) {
			for _, k := range sent {
				out.Items[k] = done
			}
			return nil
		}

		at := make(map[int64]int, len(sent))
		for _, k := range sent {
			at[items[k].Ref.Position] = k
		}
		for _, position := range row.Applied {
			out.Items[at[position]] = done
		}
		for _, position := range row.Expired {
			out.Items[at[position]] = storage.Settled{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
		}
		return nil
	}
}

// distinctClaims returns the first claim on each message, and the indexes of those claims in items.
func distinctClaims(items []storage.Settlement) (args heldArgs, indexes []int) {
	var seen map[int64]bool // stays nil if the positions rise, and so are distinct
	for k := 1; k < len(items) && seen == nil; k++ {
		if items[k-1].Ref.Position >= items[k].Ref.Position {
			seen = make(map[int64]bool, len(items))
		}
	}

	args = newHeldArgs(len(items))
	indexes = make([]int, 0, len(items))
	for k := range items {
		it := &items[k]
		if seen[it.Ref.Position] {
			continue
		}
		if seen != nil {
			seen[it.Ref.Position] = true
		}
		args.add(it.Ref, it.Token)
		indexes = append(indexes, k)
	}
	return args, indexes
}

func completedAt(at time.Time) storage.Settled {
	return storage.Settled{Status: storage.ItemApplied, Outcome: storage.OutcomeCompleted, SettleTime: at}
}
