package postgres

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// sharedLockTimeout limits lock waits in a shared claim statement, so that one blocked claim does
	// not hold up the others. A claim blocks if another open transaction has inserted the same
	// claim id.
	sharedLockTimeout = 100 * time.Millisecond
)

// readyClaim is one queue's part of a claim_ready statement.
type readyClaim struct {
	params  storage.ClaimParams
	request *claimRequest
	rows    claimRows
	served  bool // false if the queue needs "claim"
}

// claimReady tries the fast claim statement, claim_ready. If served is false and err is nil,
// nothing was leased and the caller must run the general statement, "claim".
func (s *Store) claimReady(ctx context.Context, p storage.ClaimParams, b *claimRequest) (out claimRows, served bool, err error) {
	c := &readyClaim{params: p, request: b}
	run := func(claims ...*readyClaim) error { return s.runReady(ctx, claims) }
	if p.Combine {
		err = s.sharedClaims.Do(p, len(b.callOf), c, run)
	} else {
		err = p.Alone(func() error { return run(c) })
	}

	c.rows.sort()
	return c.rows, c.served, err
}

// runReady runs claim_ready. If the statement rolls back with an error that a single claim may have
// caused, runReady leaves all claims unserved. Each claim then runs "claim" separately, so only the
// one that caused the error fails.
func (s *Store) runReady(ctx context.Context, claims []*readyClaim) error {
	steps := []step{s.readyStep(claims, nil)}
	shared := len(claims) > 1
	if shared && steps[0].sql == s.sql.ClaimReadyIDs.sql {
		steps = append(setLockTimeout(sharedLockTimeout), steps...)
	}

	err := s.write(ctx, "claim", steps...)
	sharedBlocked := shared && errors.Is(err, storage.ErrLocked)
	if errors.Is(err, storage.ErrRefused) || sharedBlocked {
		for _, c := range claims {
			c.rows = claimRows{}
			c.served = false
		}
		return nil
	}
	return err
}

// readyArgs holds the arguments of claim_ready.
type readyArgs struct {
	// One element for each queue. The ids are distinct.
	QueueIDs []int64
	Wanted   []int32
	MaxBytes []int64 // the limit on the total wire bytes; 0 means no limit
	// The point at which the scan of delayed messages starts.
	DueFrom      []time.Time
	DuePositions []int64
	// BaseRanks counts the messages requested from all earlier queues. Ranks continue from there.
	BaseRanks []int32
	// The 1-based range of the queue's elements in segmentArgs.
	FirstSegments, LastSegments []int32
	segmentArgs
	// For each rank, a claim token and the 1-based index of the claim call that receives it.
	Tokens     [][16]byte
	CallOfRank []int32
	// One element for each claim call.
	LeasesUS  []int64
	WorkerIDs []string
}

type readyIDsArgs struct {
	readyArgs
	ClaimIDs []*[16]byte // the claim id of each claim call, or nil
}

type readyLimitedArgs struct {
	readyIDsArgs
	usageArgs
}

// readyRow is a row of claim_ready: either the summary of a queue or a message.
type readyRow struct {
	RequestedQueueID int64
	Now              time.Time // zero unless the row is a summary
	NextReady        time.Time
	Picked, Version  int64
	firstDueRow
	leasedRow
}

// readyStep returns a step that runs claim_ready and stores each queue's result in its claim. usage
// is nil unless the queue has limits.
func (s *Store) readyStep(claims []*readyClaim, usage *usageArgs) step {
	var args readyIDsArgs
	args.grow(len(claims))
	index := make(map[int64]int, len(claims))
	hasIDs := false
	for i, c := range claims {
		index[c.params.QueueID] = i
		hasIDs = hasIDs || len(c.request.claimIDs) > 0

		maxBytes := c.request.byteLimit(c.params)
		share := core.MaxSharedBytes / int64(len(claims))
		exceedsShare := maxBytes == 0 || maxBytes > share
		if len(claims) > 1 && exceedsShare {
			maxBytes = share
		}
		args.add(c, maxBytes)
	}

	reset := func() {
		for _, c := range claims {
			c.rows = claimRows{open: true}
			c.served = false
		}
	}
	baseRanks := args.BaseRanks
	read := func(row *readyRow) error {
		i := index[row.RequestedQueueID]
		c := claims[i]
		if row.Now.IsZero() {
			return c.rows.add(c.request, c.params, row.Rank-int64(baseRanks[i]), &row.leasedRow)
		}

		c.served = true
		c.rows.now = row.Now
		c.rows.picked = row.Picked
		c.rows.next = row.NextReady
		c.rows.firstDueRow = row.firstDueRow
		c.rows.version = row.Version
		return nil
	}

	switch {
	case usage != nil:
		return s.sql.ClaimReadyLimited.each(readyLimitedArgs{readyIDsArgs: args, usageArgs: *usage}, reset, read)
	case hasIDs:
		return s.sql.ClaimReadyIDs.each(args, reset, read)
	}
	return s.sql.ClaimReady.each(args.readyArgs, reset, read)
}

// byteLimit returns the smaller of two limits: total encoded message size and total payload size. A
// value of 0 means no limit. The encoded size includes the payload, so applying the result to the
// encoded size enforces both limits.
func (b *claimRequest) byteLimit(p storage.ClaimParams) int64 {
	if p.MaxWireBytes == 0 || b.maxPayloadBytes == 0 {
		return max(p.MaxWireBytes, b.maxPayloadBytes)
	}
	return min(p.MaxWireBytes, b.maxPayloadBytes)
}

// grow makes room for n queues.
func (a *readyArgs) grow(n int) {
	a.QueueIDs = slices.Grow(a.QueueIDs, n)
	a.Wanted = slices.Grow(a.Wanted, n)
	a.MaxBytes = slices.Grow(a.MaxBytes, n)
	a.DueFrom = slices.Grow(a.DueFrom, n)
	a.DuePositions = slices.Grow(a.DuePositions, n)
	a.BaseRanks = slices.Grow(a.BaseRanks, n)
	a.FirstSegments = slices.Grow(a.FirstSegments, n)
	a.LastSegments = slices.Grow(a.LastSegments, n)
}

// add appends the arguments for the queue of c.
func (a *readyIDsArgs) add(c *readyClaim, maxBytes int64) {
	b := c.request
	a.QueueIDs = append(a.QueueIDs, c.params.QueueID)
	a.Wanted = append(a.Wanted, int32(len(b.callOf)))
	a.MaxBytes = append(a.MaxBytes, maxBytes)
	a.DueFrom = append(a.DueFrom, c.params.DueFrom)
	a.DuePositions = append(a.DuePositions, c.params.DuePosition)
	a.BaseRanks = append(a.BaseRanks, int32(len(a.CallOfRank)))

	a.FirstSegments = append(a.FirstSegments, int32(len(a.Highest)+1))
	a.Highest = append(a.Highest, b.segments.Highest...)
	a.Lowest = append(a.Lowest, b.segments.Lowest...)
	a.FromTimes = append(a.FromTimes, b.segments.FromTimes...)
	a.FromPositions = append(a.FromPositions, b.segments.FromPositions...)
	a.LastSegments = append(a.LastSegments, int32(len(a.Highest)))

	a.Tokens = append(a.Tokens, b.tokens...)
	a.CallOfRank = slices.Grow(a.CallOfRank, len(b.callOf))
	for _, call := range b.callOf {
		a.CallOfRank = append(a.CallOfRank, call+int32(len(a.LeasesUS)))
	}
	a.LeasesUS = append(a.LeasesUS, b.leases...)
	a.WorkerIDs = append(a.WorkerIDs, b.workers...)
	a.ClaimIDs = append(a.ClaimIDs, b.idOfCall...)
}

// suitsFastPath reports whether the queue's next claim should try the fast statement, claim_ready.
// The receiver is a result of the general statement, "claim".
func (c *claimRows) suitsFastPath() bool {
	return c.open && !c.moreDue && c.picked+c.due == int64(len(c.rows))
}

// queueSet is a concurrency-safe set of queue ids.
type queueSet struct{ ids sync.Map }

func (s *queueSet) has(id int64) bool {
	_, ok := s.ids.Load(id)
	return ok
}

func (s *queueSet) set(id int64, in bool) {
	if in {
		s.ids.Store(id, true)
	} else {
		s.ids.Delete(id)
	}
}
