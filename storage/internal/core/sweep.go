package core

import (
	"slices"

	"github.com/queuebox/queuebox/storage"
)

// maxSweptQueues limits the queues that have their turn in one Sweep call, because each may cost a
// statement.
const maxSweptQueues = 100

// ReadDue returns, for each cursor, the next messages of its queue that are due for the sweep: at
// most limit of them, in cursor order.
type ReadDue func(after []storage.SweepCursor, limit int) ([]storage.SweepCursor, error)

// SweepTurn selects the messages that one Sweep call checks, and returns them with the value of
// SweepResult.Next. found has a cursor before the first due message of each queue that has one.
//
// The queues wait in one line, and those at its front share p.Limit equally. A queue that uses up
// its share goes to the back. Its cursor passes messages that are locked or fail, so that they hold
// up no others. They are found again after the queue has left the line.
func SweepTurn(p storage.SweepParams, found []storage.SweepCursor, read ReadDue) (refs []storage.Ref, next []storage.SweepCursor, err error) {
	var line []storage.SweepCursor
	inLine := map[int64]bool{}
	for _, c := range slices.Concat(p.After, found) {
		if !inLine[c.Ref.QueueID] {
			inLine[c.Ref.QueueID] = true
			line = append(line, c)
		}
	}
	if len(line) == 0 {
		return nil, nil, nil
	}

	limit := max(p.Limit, 1)
	queues := min(len(line), limit, maxSweptQueues)
	share := limit / queues
	due, err := read(line[:queues], share)
	if err != nil {
		return nil, nil, err
	}

	next = append(next, line[queues:]...)
	taken := map[int64]int{}
	for _, m := range due {
		refs = append(refs, m.Ref)
		taken[m.Ref.QueueID]++
		if taken[m.Ref.QueueID] == share {
			next = append(next, m)
		}
	}
	return refs, next, nil
}

// SweptQueues returns the ids of the cursors' queues. The result is never nil.
func SweptQueues(cursors []storage.SweepCursor) []int64 {
	ids := make([]int64, len(cursors))
	for i, c := range cursors {
		ids[i] = c.Ref.QueueID
	}
	return ids
}
