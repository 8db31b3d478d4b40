package core

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Table identifies a category of messages that a [Pager] can scan: completed, dead or pending.
type Table int64

// Purge visits the tables in this order. Pending comes last. Otherwise a message could be counted
// as pending, finish, and be counted again in a later table.
const (
	Completed Table = iota
	Dead            // includes cancelled messages
	Pending
	tableCount
)

// MayMatch reports whether the filter can match any message in the table.
func (t Table) MayMatch(f storage.ListMessagesParams) bool {
	has := func(s storage.State) bool { return len(f.States) == 0 || slices.Contains(f.States, s) }
	switch t {
	case Completed:
		return has(storage.StateCompleted) && len(f.DeadReasons) == 0
	case Dead:
		return has(storage.StateDead) || has(storage.StateCancelled)
	default:
		return has(storage.StatePending) && len(f.DeadReasons) == 0
	}
}

// Match is a message that matched a filter during a scan without locks. After a failover, its ID
// may belong to a different message (I4). A transaction must therefore check that the stored row
// has the same CreateTime before changing the row.
type Match struct {
	ID          int64 // positive sort key within the table, such as the position
	CreateTime  time.Time
	Bytes       int64
	OrderingKey string // the stored key; see storage.NewMessage.Key
	BlocksKey   bool   // the message is a dead letter that blocks its ordering key
}

// MatchIDs returns the ID of each match.
func MatchIDs(rows []Match) []int64 { return Map(rows, func(m Match) int64 { return m.ID }) }

// Matched reports whether rows contains the message with the given ID and create time.
func Matched(rows []Match, id int64, created time.Time) bool {
	return slices.ContainsFunc(rows, func(m Match) bool { return m.ID == id && m.CreateTime.Equal(created) })
}

// Page is the result of scanning part of a table.
type Page struct {
	Rows []Match
	Last int64 // last ID scanned, or 0 at the end of the table
}

// NextIDs returns up to limit distinct ids that are greater than after, in ascending order.
func NextIDs(ids []int64, after int64, limit int) []int64 {
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	first, _ := slices.BinarySearch(ids, after+1)
	return ids[first:min(len(ids), first+limit)]
}

// Pager implements pagination, limits and dry runs for bulk operations. Each call scans for
// matching messages without locks and passes one batch to the backend. The backend rechecks and
// changes those messages in one transaction.
type Pager struct {
	// TxRows is the maximum number of messages that one Redrive, Purge or Reschedule call changes.
	// DryRunRows is the maximum number that one dry run scans.
	TxRows, DryRunRows int
	Now                func(context.Context) (time.Time, error)
	// Scan reads up to limit messages with IDs greater than after and returns those that match.
	Scan func(ctx context.Context, t Table, f storage.ListMessagesParams, after int64, limit int) (Page, error)
	// Details calls visit for each listed message that still exists. It sets at least the message's
	// Attributes, CreateTime, ReadyTime and ExpireTime and, for a dead letter, its DeadReason,
	// ReasonCode and LastError.
	Details func(ctx context.Context, t Table, queueID int64, ids []int64, visit func(id int64, m *storage.Message)) error
}

// scanRows limits how many messages one Redrive or Purge call scans for matches, except in a dry
// run.
const scanRows = 2000

// Redrive implements [storage.Operator]. The move function redrives one batch of matching messages
// and must set Count, Left and Now in its result.
func (g Pager) Redrive(
	ctx context.Context, p storage.RedriveParams, move func(context.Context, storage.RedriveParams, []Match) (storage.BatchResult, error),
) (storage.BatchResult, error) {
	p.Filter.States = []storage.State{storage.StateDead}
	page, err := g.page(ctx, Dead, p.Filter, p.After, p.Limit, p.DryRun, nil)
	if err != nil {
		return storage.BatchResult{}, err
	}
	if p.DryRun || len(page.Rows) == 0 {
		return g.unchanged(ctx, len(page.Rows), page.Last)
	}
	res, err := move(ctx, p, page.Rows)
	if err != nil {
		return storage.BatchResult{}, err
	}
	res.Next = page.Last
	res.Ready = res.Count > 0
	return res, nil
}

// Purge implements [storage.Operator]. The remove function deletes one batch of matching messages
// and must set every result field except Next. The pagination cursor stores the Table in its two
// lowest bits and the last scanned ID in the remaining bits.
func (g Pager) Purge(
	ctx context.Context, p storage.PurgeParams, remove func(context.Context, Table, storage.ListMessagesParams, []Match) (storage.BatchResult, error),
) (storage.BatchResult, error) {
	first := Table(p.After & 3)
	for t, after := first, p.After>>2; t < tableCount; t, after = t+1, 0 {
		if !t.MayMatch(p.Filter) {
			continue
		}
		page, err := g.page(ctx, t, p.Filter, after, p.Limit, p.DryRun, nil)
		if err != nil {
			return storage.BatchResult{}, err
		}
		next := page.Last<<2 | int64(t)
		if page.Last == 0 {
			if len(page.Rows) == 0 {
				continue
			}
			next = int64((t + 1) % tableCount)
		}
		if p.DryRun || len(page.Rows) == 0 {
			return g.unchanged(ctx, len(page.Rows), next)
		}
		res, err := remove(ctx, t, p.Filter, page.Rows)
		if err != nil {
			return storage.BatchResult{}, err
		}
		res.Next = next
		return res, nil
	}
	return g.unchanged(ctx, 0, 0)
}

// Reschedule implements [storage.Operator]. The update function reschedules one batch of messages
// and must set Count, Left and Now in its result. If the messages are to become ready immediately,
// update receives a zero p.ReadyTime.
func (g Pager) Reschedule(
	ctx context.Context, p storage.RescheduleParams, update func(context.Context, storage.RescheduleParams, []Match) (storage.BatchResult, error),
) (storage.BatchResult, error) {
	now, err := g.Now(ctx)
	if err != nil {
		return storage.BatchResult{}, err
	}
	if p.ReadyTime.After(now) {
		// Round up to milliseconds, which every engine stores exactly. A repeated call can then
		// skip the messages that already have this time.
		p.ReadyTime = p.ReadyTime.Add(time.Millisecond - 1).Truncate(time.Millisecond)
	} else {
		p.ReadyTime = time.Time{}
	}
	p.Filter.States = []storage.State{storage.StatePending}
	page, err := g.page(ctx, Pending, p.Filter, p.After, p.Limit, p.DryRun, func(m *storage.Message) bool {
		return needsReschedule(m, p.ReadyTime, now)
	})
	if err != nil || p.DryRun || len(page.Rows) == 0 {
		return storage.BatchResult{Count: len(page.Rows), Next: page.Last, Now: now}, err
	}
	res, err := update(ctx, p, page.Rows)
	if err != nil {
		return storage.BatchResult{}, err
	}
	// Set Ready even if the new ready time is in the future, so that waiting claims check the queue
	// and learn when to wake up.
	res.Next = page.Last
	res.Ready = res.Count > 0
	return res, nil
}

// needsReschedule reports whether m's ready time should be changed to ready. If ready is zero, the
// requested change is to make m ready immediately.
func needsReschedule(m *storage.Message, ready, now time.Time) bool {
	if !m.ExpireTime.IsZero() && !m.ExpireTime.After(cmp.Or(ready, now)) {
		return false
	}
	if ready.IsZero() {
		// If the ready time equals the create time, the message was enqueued without a delay. It is
		// already ready, even if the clock has since been set back to before that time (D20).
		return m.ReadyTime.After(now) && !m.ReadyTime.Equal(m.CreateTime)
	}
	return !m.ReadyTime.Equal(ready)
}

func (g Pager) unchanged(ctx context.Context, count int, next int64) (storage.BatchResult, error) {
	now, err := g.Now(ctx)
	return storage.BatchResult{Count: count, Next: next, Now: now}, err
}

// page returns up to limit messages that match the filter and whose IDs are greater than after. If
// accept is not nil, page omits the messages for which accept returns false. Except in a dry run,
// the result is limited to the size of one transaction: g.TxRows messages and TxBytes bytes.
func (g Pager) page(
	ctx context.Context, t Table, f storage.ListMessagesParams, after int64, limit int, dryRun bool, accept func(*storage.Message) bool,
) (Page, error) {
	scan := scanRows
	maxRows := min(limit, g.TxRows)
	maxBytes := int64(TxBytes)
	if dryRun {
		scan = g.DryRunRows
		maxRows = limit
		maxBytes = math.MaxInt64
	}
	needsDetails := accept != nil || NeedsDetails(&f)
	if needsDetails {
		scan = examineRows
	}
	page, err := g.Scan(ctx, t, f, after, scan)
	if err == nil && needsDetails && len(page.Rows) > 0 {
		keep := make(map[int64]bool, len(page.Rows))
		err = g.Details(ctx, t, f.QueueID, MatchIDs(page.Rows), func(id int64, m *storage.Message) {
			keep[id] = Matched(page.Rows, id, m.CreateTime) && matchesDetails(&f, m) && (accept == nil || accept(m))
		})
		page.Rows = slices.DeleteFunc(page.Rows, func(m Match) bool { return !keep[m.ID] })
	}
	if n := Fit(page.Rows, maxRows, maxBytes, func(m *Match) int64 { return m.Bytes }); n < len(page.Rows) {
		page = Page{Rows: page.Rows[:n], Last: page.Rows[n-1].ID}
	}
	return page, err
}
