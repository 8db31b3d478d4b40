package postgres

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// groupLockTimeout limits lock waits in a shared claim statement, so that one blocked claim does
	// not hold up its whole group. A claim blocks if another open transaction has inserted the same
	// claim id.
	groupLockTimeout = 100 * time.Millisecond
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
		err = s.claimGroups.Do(p, len(b.callOf), c, run)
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
	steps, shared := []step{s.readyStep(claims)}, len(claims) > 1
	if shared && steps[0].sql == s.sql["claim_ready_ids"] {
		steps = append(setLockTimeout(groupLockTimeout), steps...)
	}
	err := s.write(ctx, "claim", steps...)
	if errors.Is(err, storage.ErrRefused) || shared && errors.Is(err, storage.ErrLocked) {
		for _, c := range claims {
			c.rows, c.served = claimRows{}, false
		}
		return nil
	}
	return err
}

// readyStep returns a step that runs claim_ready and stores each queue's result in its claim. For
// a queue with limits, usage holds the additional arguments of claim_ready_limited.
func (s *Store) readyStep(claims []*readyClaim, usage ...any) step {
	var (
		n                         = len(claims)
		queueIDs, maxBytes        = make([]int64, n), make([]int64, n)
		wanted, baseRank          = make([]int32, n), make([]int32, n)
		firstSegment, lastSegment = make([]int32, n), make([]int32, n)
		dueFrom                   = make([]time.Time, n)
		index                     = make(map[int64]int, n)
		all                       claimRequest
	)
	for i, c := range claims {
		b := c.request
		index[c.params.QueueID] = i
		queueIDs[i], maxBytes[i], dueFrom[i] = c.params.QueueID, b.byteLimit(c.params), c.params.DueFrom
		if share := core.MaxGroupBytes / int64(len(claims)); len(claims) > 1 && (maxBytes[i] == 0 || maxBytes[i] > share) {
			maxBytes[i] = share
		}
		wanted[i], baseRank[i] = int32(len(b.callOf)), int32(len(all.callOf))
		firstSegment[i] = int32(len(all.segments.from) + 1)
		all.append(b)
		lastSegment[i] = int32(len(all.segments.from))
	}
	sql, g := s.sql["claim_ready"], all.segments
	args := []any{
		queueIDs, wanted, maxBytes, dueFrom, baseRank, firstSegment, lastSegment,
		g.highest, g.lowest, g.from, g.position, all.tokens, all.callOf, all.leases, all.workers,
	}
	if usage != nil {
		sql, args = s.sql["claim_ready_limited"], append(append(args, all.idOfCall), usage...)
	} else if len(all.claimIDs) > 0 {
		sql, args = s.sql["claim_ready_ids"], append(args, all.idOfCall)
	}
	reset := func() {
		for _, c := range claims {
			c.rows, c.served = claimRows{open: true}, false
		}
	}
	return step{sql: sql, args: args, scan: scanEach(reset, func(r pgx.Rows) error {
		row := rawRow(r)
		i := index[row.int(0)]
		c := claims[i]
		if summary := !row.null(1); summary {
			c.served, c.rows.now, c.rows.picked, c.rows.next, c.rows.version = true, row.time(1), row.int(2), row.time(3), row.int(4)
			return row.err
		}
		return c.rows.add(c.request, c.params, row.int(6)-int64(baseRank[i]), &row, 7)
	})}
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

// append adds the statement arguments of o after those of b.
func (b *claimRequest) append(o *claimRequest) {
	b.callOf = slices.Grow(b.callOf, len(o.callOf))
	for _, call := range o.callOf {
		b.callOf = append(b.callOf, call+int32(len(b.leases)))
	}
	b.tokens, b.leases, b.workers = append(b.tokens, o.tokens...), append(b.leases, o.leases...), append(b.workers, o.workers...)
	b.idOfCall, b.claimIDs = append(b.idOfCall, o.idOfCall...), append(b.claimIDs, o.claimIDs...)
	g := &b.segments
	g.highest, g.lowest = append(g.highest, o.segments.highest...), append(g.lowest, o.segments.lowest...)
	g.from, g.position = append(g.from, o.segments.from...), append(g.position, o.segments.position...)
}

// suitsFastPath reports whether the queue's next claim should try the fast statement, claim_ready.
// The receiver is a result of the general statement, "claim".
func (c *claimRows) suitsFastPath() bool {
	return c.open && c.picked+c.due == int64(len(c.rows))
}

// queueSet is a concurrency-safe set of queue ids.
type queueSet struct{ ids sync.Map }

func (s *queueSet) has(id int64) bool { _, ok := s.ids.Load(id); return ok }

func (s *queueSet) set(id int64, in bool) {
	if in {
		s.ids.Store(id, true)
	} else {
		s.ids.Delete(id)
	}
}
