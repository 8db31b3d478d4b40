package postgres

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

type completeRow struct {
	Now, SettleTime time.Time
	Count           int
	// Unless every message was completed, these list the positions of those that were, and of those
	// whose lease had expired.
	Applied, Expired []int64
}

type completeOrderedRow struct {
	completeRow
	ReadyQueues []int64
}

// completeStep is a faster form of settleStep for completions that store no result payload. If
// several items refer to the same message, it sends only the first and leaves the status of the
// others unset.
//
// If the messages have ordering keys, the caller must lock those keys and pass true for ordered.
// The step then sets out.Ready to the queues in which a key's next message became deliverable.
func (s *Store) completeStep(items []storage.Settlement, ordered bool, out *storage.SettleResult) step {
	args, sent := distinctClaims(items)
	reset := func() {
		clear(out.Items)
		out.Ready = nil
	}
	read := func(row *completeRow) error { //nolint:unparam // a statement's reader has this signature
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
	if !ordered {
		return s.sql.Complete.each(args, reset, read)
	}
	return s.sql.CompleteOrdered.each(args, reset, func(row *completeOrderedRow) error {
		out.Ready = row.ReadyQueues
		return read(&row.completeRow)
	})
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
