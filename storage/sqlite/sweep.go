package sqlite

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Limits for one maintenance transaction. Bytes are limited as well as rows because a 1 MiB payload
// costs as much as a thousand small ones. One message is always allowed.
const (
	maintenanceRows  = 100
	maintenanceBytes = 4 << 20
)

// maintenancePause separates maintenance transactions. It exceeds the longest lock polling interval
// (1.5 * maxBusyPause), so that other processes can take the write lock.
const maintenancePause = 5 * time.Millisecond

// candidate is a row found on a snapshot, to be rechecked under the write lock.
type candidate struct {
	position int64
	bytes    int64
}

// find runs a query that returns candidates.
func (c *session) find(ctx context.Context, q query, a []any) ([]candidate, error) {
	var found []candidate
	err := c.each(ctx, q, a, func(rows *row) error {
		var f candidate
		err := rows.Scan(&f.position, &f.bytes)
		found = append(found, f)
		return err
	})
	return found, err
}

// inBatches calls fn for each transaction-sized batch of candidates, stopping at the first error.
func inBatches(ctx context.Context, found []candidate, fn func(positions []int64) error) error {
	for first := true; len(found) > 0; first = false {
		if !first {
			if err := pauseMaintenance(ctx); err != nil {
				return err
			}
		}
		n := core.Fit(found, maintenanceRows, maintenanceBytes, func(f *candidate) int64 { return f.bytes })
		if err := fn(core.Map(found[:n], func(f candidate) int64 { return f.position })); err != nil {
			return err
		}
		found = found[n:]
	}
	return nil
}

func pauseMaintenance(ctx context.Context) error { return classify(retry.Sleep(ctx, maintenancePause)) }

// Sweep implements [storage.Maintenance]. It searches on a snapshot and takes the write lock only
// to recheck and finish the messages that it found. An error does not undo earlier batches.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	var res storage.SweepResult
	var found []candidate
	err := s.read(ctx, "sweep", func(c *session) error {
		var err error
		if res.Now, err = c.now(ctx); err != nil {
			return err
		}
		if len(p.Refs) > 0 {
			found, res.Next, err = c.sweepRefs(ctx, p)
		} else {
			found, err = c.sweepPage(ctx, p, &res)
		}
		return err
	})
	if err != nil {
		return storage.SweepResult{}, err
	}
	err = inBatches(ctx, found, func(positions []int64) error {
		var ended []terminated
		var ready []int32
		err := s.writeAlone(ctx, "sweep", func(txCtx context.Context, c *session) (txAction, error) {
			var err error
			ended, ready, err = c.terminate(txCtx, positions, false)
			return txAction(len(ended) > 0), err
		})
		if err != nil {
			return err
		}
		res.Ready = core.Union(res.Ready, ready...)
		for _, e := range ended {
			core.AddSwept(&res, e.state, e.reason)
		}
		return nil
	})
	return res, err
}

// sweepPage scans one page, returns the messages to finish, and records reclaimable expired leases
// in res.Overdue. Positions are unique across queues, so the page cursor omits the queue id.
func (c *session) sweepPage(ctx context.Context, p storage.SweepParams, res *storage.SweepResult) (found []candidate, err error) {
	last := int64(math.MaxInt64)
	err = c.one(ctx, qSweepPage, args(p.After.Position, p.Limit-1), &res.Next.Position)
	switch {
	case err == nil:
		last = res.Next.Position
	case !errors.Is(err, sql.ErrNoRows):
		return nil, err
	}
	err = c.each(ctx, qSweepFind, args(p.After.Position, last), func(rows *row) error {
		var (
			f       candidate
			queueID int32
			ready   int64
			ends    bool
		)
		err := rows.Scan(&f.position, &f.bytes, &queueID, &ready, &ends)
		if ends {
			found = append(found, f)
		} else {
			res.Overdue = core.AddReady(res.Overdue, fromMillis(ready), queueID)
		}
		return err
	})
	return found, err
}

// sweepRefs returns the messages in p.Refs that should be finished.
func (c *session) sweepRefs(ctx context.Context, p storage.SweepParams) ([]candidate, storage.Ref, error) {
	var next storage.Ref
	refs := p.Refs
	if len(refs) > p.Limit {
		refs = refs[:p.Limit]
		next = refs[p.Limit-1]
	}
	found, err := c.find(ctx, qSweepFindRefs, args(string(core.EncodeRefs(refs))))
	// Remove duplicate references, because a row can be moved only once.
	slices.SortFunc(found, func(a, b candidate) int { return cmp.Compare(a.position, b.position) })
	return slices.Compact(found), next, err
}

// terminated describes a message that finished without a settlement.
type terminated struct {
	position int64
	state    storage.State
	reason   storage.DeadReason
}

// terminate moves messages that are neither held nor deliverable to the dead table. If cancel is
// set, it moves all that are not held. It advances their ordering keys and returns the queues that
// have a new head. The caller holds the write lock.
func (c *session) terminate(ctx context.Context, positions []int64, cancel bool) (ended []terminated, ready []int32, err error) {
	list, err := toJSON(positions)
	if err != nil {
		return nil, nil, err
	}
	var moved []int64
	dead := make(map[int64]bool)
	err = c.each(ctx, qTerminateCopy, args(list, cancel), func(rows *row) error {
		var e terminated
		err := rows.Scan(&e.position, &e.state, &e.reason)
		ended = append(ended, e)
		moved = append(moved, e.position)
		dead[e.position] = e.state == storage.StateDead
		return err
	})
	if err != nil || len(moved) == 0 {
		return nil, nil, err
	}
	gone, err := c.remove(ctx, moved)
	if err != nil {
		return nil, nil, err
	}
	keys := make(keySet)
	keys.add(gone)
	if err := c.block(ctx, slices.DeleteFunc(gone, func(r keyedRow) bool { return !dead[r.position] })); err != nil {
		return nil, nil, err
	}
	ready, err = c.promote(ctx, keys.sorted())
	return ended, ready, err
}
