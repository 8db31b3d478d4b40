package postgres

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// sweepRows and sweepBytes limit the rows and payload bytes that one sweep statement moves to the
// dead table, so that the statement does not hold its row locks for long.
const (
	sweepRows  = 500
	sweepBytes = 4 << 20
)

// Sweep implements storage.Maintenance. One statement scans a batch of messages and moves those
// that are cancelled, expired or out of attempts to the dead table. Messages with ordering keys are
// moved in separate transactions that lock those keys.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	return s.sweepAt(ctx, p, time.Now()) //nolint:forbidigo // Only schedules local work; never compared with database time.
}

func (s *Store) sweepAt(ctx context.Context, p storage.SweepParams, now time.Time) (storage.SweepResult, error) {
	limit := max(p.Limit, 1)
	if len(p.Refs) == 0 {
		return s.sweepLive(ctx, p.After, int64(limit), now)
	}
	refs := slices.Clone(p.Refs[:min(limit, len(p.Refs))])
	var sum storage.SweepResult
	err := s.sweepListed(ctx, refs, &sum)
	return sum, err
}

// sweepLive scans up to limit rows of the message table, starting after the given message, and
// moves the undeliverable ones to the dead table. It skips the index ranges in which earlier scans
// found no rows. When it starts from the beginning of the table, it first rechecks some of those
// ranges.
func (s *Store) sweepLive(ctx context.Context, after storage.Ref, limit int64, now time.Time) (sum storage.SweepResult, err error) {
	for spent := time.Duration(0); after == (storage.Ref{}) && spent < recheckBudget; {
		chunk, ok := s.emptyMessages.nextRecheck(now)
		if !ok {
			break
		}
		page, err := s.sweepScan(ctx, sweepPage{parts: []indexRange{chunk}, limit: limit})
		if err != nil {
			return sum, err
		}
		s.emptyMessages.recordRecheck(chunk, page.rows, int64(len(page.rows)) >= limit, page.took)
		if err := s.sweepAdd(ctx, page, &sum); err != nil {
			return sum, err
		}
		spent += max(page.took, recheckBudget/recheckChunks)
	}
	parts := s.emptyMessages.toScan(after)
	p := sweepPage{parts: parts, limit: limit, slowPage: s.emptyMessages.slowPage}
	if after == (storage.Ref{}) {
		// If SweepKeys skips ranges of deleted keys, reading them here would be slow.
		p.keys = s.emptyKeys.toScan(after)[0] == indexRange{successor(after), maxRef}
		g := s.generation.Load()
		p.incoming = s.incomingCursor.peek(g)
		p.marked = s.markedCursor.peek(g)
	}
	page, err := s.sweepScan(ctx, p)
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			s.emptyMessages.recordTimeout()
		}
		return sum, err
	}
	s.emptyMessages.recordPage(now, parts, page.newest, page.rows, page.Next != (storage.Ref{}), page.took)
	sum.Next = page.Next
	sum.NoKeys = page.NoKeys
	sum.NoClientTx = page.NoClientTx
	if end := parts[len(parts)-1].to; sum.Next == (storage.Ref{}) && end != maxRef {
		sum.Next = storage.Ref{QueueID: end.QueueID, Position: end.Position - 1}
	}
	err = s.sweepAdd(ctx, page, &sum)
	return sum, err
}

// sweepAdd adds the results of one sweep statement to sum. It then moves to the dead table the
// undeliverable messages that the statement found but did not move, such as those with ordering
// keys.
func (s *Store) sweepAdd(ctx context.Context, page sweptPage, sum *storage.SweepResult) error {
	core.AddSwept(sum, page.Swept)
	sum.Overdue = append(sum.Overdue, page.Overdue...)
	if !page.Now.IsZero() {
		sum.Now = page.Now
	}
	return s.sweepListed(ctx, page.left, sum)
}

// sweepScan scans index ranges of the message table and moves undeliverable messages to the dead
// table. If the database rejects a move, sweepScan repeats the scan but only lists the messages.
// sweepListed can then move them queue by queue, so that an error in one queue does not stop the
// others (D19).
func (s *Store) sweepScan(ctx context.Context, p sweepPage) (sweptPage, error) {
	page, err := s.sweepOnce(ctx, p)
	if errors.Is(err, storage.ErrRefused) {
		p.reportOnly = true
		return s.sweepOnce(ctx, p)
	}
	return page, err
}

// sweepListed moves the undeliverable messages among refs to the dead table. Those with ordering
// keys are moved in separate transactions, in batches of sweepRows.
func (s *Store) sweepListed(ctx context.Context, refs []storage.Ref, sum *storage.SweepResult) error {
	if len(refs) == 0 {
		return nil
	}
	slices.SortFunc(refs, core.CompareRefs)
	return core.IsolateQueues("sweep", refs, func(r storage.Ref) int64 { return r.QueueID }, func(refs []storage.Ref) error {
		keyed, err := s.sweepRefs(ctx, refs, false, sum)
		if err != nil {
			return err
		}
		slices.SortFunc(keyed, core.CompareRefs)
		for batch := range slices.Chunk(keyed, sweepRows) {
			if _, err := s.sweepRefs(ctx, batch, true, sum); err != nil {
				return err
			}
		}
		return nil
	})
}

// sweepRefs moves the undeliverable messages among refs, which must be sorted, to the dead table
// and adds the counts to sum. If ordered is true, it locks ordering keys and moves the messages
// that have them. Otherwise it moves the messages without ordering keys and returns the
// undeliverable messages that have one.
func (s *Store) sweepRefs(ctx context.Context, refs []storage.Ref, ordered bool, sum *storage.SweepResult) (keyed []storage.Ref, err error) {
	for {
		page, err := s.sweepOnce(ctx, sweepPage{refs: refs, ordered: ordered})
		core.AddSwept(sum, page.Swept)
		sum.Ready = core.Union(sum.Ready, page.Ready...)
		if !page.Now.IsZero() {
			sum.Now = page.Now
		}
		keyed = append(keyed, page.left...)
		if err != nil || !page.truncated {
			return keyed, err
		}
		keyed = slices.DeleteFunc(keyed, func(r storage.Ref) bool { return core.CompareRefs(r, page.Next) > 0 })
		refs = slices.DeleteFunc(slices.Clone(refs), func(r storage.Ref) bool { return core.CompareRefs(r, page.Next) <= 0 })
	}
}

// sweepPage specifies the messages that one sweep statement checks, either as a list of references
// or as index ranges.
type sweepPage struct {
	refs       []storage.Ref
	parts      []indexRange
	limit      int64
	ordered    bool          // refs have ordering keys
	reportOnly bool          // find undeliverable messages without moving them
	slowPage   time.Duration // return the scanned rows if the scan takes this long
	// These fields request NoKeys and, by giving both scan cursors, NoClientTx.
	keys             bool
	incoming, marked *string
}

// sweptPage is the result of one sweep statement.
type sweptPage struct {
	storage.SweepResult

	truncated bool          // stopped early at the row or byte limit
	left      []storage.Ref // undeliverable messages that the statement did not move

	took   time.Duration
	newest int64         // highest position scanned
	rows   []storage.Ref // scanned rows in order; nil if the scan took less than sweepPage.slowPage
}

type sweepArgs struct {
	// Specific messages to check.
	refsArgs
	// Where each primary key range to scan starts, and the maximum number of rows to scan in them.
	FromQueues, FromPositions []int64
	Limit                     int64
	// The limits on what is moved, so that rows are locked only briefly.
	MaxRows, MaxBytes int64
	// Ordered moves the messages with ordering keys instead of those without.
	Ordered bool
	// Where each range ends, exclusively.
	ToQueues, ToPositions []int64
	// If the scan takes at least SlowPageUS, the statement returns the scanned messages.
	SlowPageUS int64
	// CheckKeys asks whether there is no ordering key.
	CheckKeys bool
	// Where ingest_scan and mark_scan would start, to ask whether they would find no row. If either is
	// nil, the tables are not read.
	IncomingXID, MarkedXID *string
}

type sweepRow struct {
	Now time.Time
	// The messages that were moved.
	QueueIDs, Positions []int64
	CreateTimes         []time.Time
	Reasons             []int16
	Claimed             []bool
	Workers             []string
	// The undeliverable messages that were not moved.
	LeftQueueIDs, LeftPositions []int64
	// The message after which the next sweep resumes, or zero.
	ResumeQueueID, ResumePosition int64
	Truncated                     bool

	Newest, TookUS                    int64
	ScannedQueueIDs, ScannedPositions []int64
	OverdueQueueIDs                   []int64
	OverdueTimes                      []time.Time
	NoKeys, NoClientTx                bool
}

func (r *sweepRow) page(slowPage time.Duration) sweptPage {
	out := sweptPage{
		SweepResult: storage.SweepResult{
			Now:        r.Now,
			Next:       storage.Ref{QueueID: r.ResumeQueueID, Position: r.ResumePosition},
			NoKeys:     r.NoKeys,
			NoClientTx: r.NoClientTx,
		},
		truncated: r.Truncated,
		took:      us(r.TookUS),
		newest:    r.Newest,
	}
	if out.took >= slowPage {
		out.rows = make([]storage.Ref, 0, len(r.ScannedQueueIDs))
	}
	for i, id := range r.ScannedQueueIDs {
		out.rows = append(out.rows, storage.Ref{QueueID: id, Position: r.ScannedPositions[i]})
	}
	for i, id := range r.QueueIDs {
		out.Swept = append(out.Swept, storage.SweptMessage{
			Ref:          storage.Ref{QueueID: id, Position: r.Positions[i], Created: r.CreateTimes[i].UnixMicro()},
			DeadReason:   storage.DeadReason(r.Reasons[i]),
			LeaseExpired: r.Claimed[i],
			WorkerID:     r.Workers[i],
		})
	}
	for i, id := range r.OverdueQueueIDs {
		out.Overdue = append(out.Overdue, storage.QueueReady{QueueID: id, ReadyTime: r.OverdueTimes[i].UTC()})
	}
	for i, id := range r.LeftQueueIDs {
		out.left = append(out.left, storage.Ref{QueueID: id, Position: r.LeftPositions[i]})
	}
	return out
}

func (s *Store) sweepOnce(ctx context.Context, p sweepPage) (sweptPage, error) {
	from, to := splitRanges(p.parts)
	args := sweepArgs{
		refsArgs:      newRefsArgs(p.refs),
		FromQueues:    from.QueueIDs,
		FromPositions: from.Positions,
		ToQueues:      to.QueueIDs,
		ToPositions:   to.Positions,
		Limit:         p.limit,
		MaxRows:       sweepRows,
		MaxBytes:      sweepBytes,
		Ordered:       p.ordered,
		SlowPageUS:    p.slowPage.Microseconds(),
		CheckKeys:     p.keys,
		IncomingXID:   p.incoming,
		MarkedXID:     p.marked,
	}
	if p.reportOnly {
		args.MaxRows = 0
	}
	var (
		row   sweepRow
		ready []int64
	)
	steps := []step{s.sql.Sweep.one(args, &row)}
	if p.ordered {
		steps = s.withFreeKeys(p.refs, &ready, steps...)
	}
	if err := s.write(ctx, "sweep", steps...); err != nil {
		return sweptPage{}, err
	}
	out := row.page(p.slowPage)
	out.Ready = ready
	return out, nil
}
