package sqlite

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// SweepKeys implements [storage.Maintenance]. It scans a page on a snapshot and takes the write
// lock only for keys that need repair or deletion (C11). An error does not undo earlier batches.
func (s *Store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	var res storage.SweepKeysResult
	var found []candidate
	err := s.read(ctx, "sweep keys", func(c *session) error {
		var err error
		if res.Now, err = c.now(ctx); err != nil {
			return err
		}
		var page []int64
		err = c.each(ctx, qKeyPage, args(p.After, p.Limit), func(rows *row) error {
			var id int64
			err := rows.Scan(&id)
			page = append(page, id)
			return err
		})
		if err != nil || len(page) == 0 {
			return err
		}
		if len(page) == p.Limit {
			res.Next = page[len(page)-1]
		}
		states, err := c.loadKeys(ctx, page)
		for _, k := range states {
			res.Queues = core.Union(res.Queues, k.queueID)
			if promote, _ := k.next(); promote || k.stale() || k.idle() {
				found = append(found, candidate{position: k.id})
			}
		}
		return err
	})
	if err != nil {
		return storage.SweepKeysResult{}, err
	}
	err = inBatches(ctx, found, func(keyIDs []int64) error {
		var removed int64
		var ready []int32
		err := s.writeAlone(ctx, "sweep keys", func(txCtx context.Context, c *session) (txAction, error) {
			var err error
			removed, ready, err = c.repairKeys(txCtx, keyIDs)
			return commit, err
		})
		if err != nil {
			return err
		}
		res.Removed += int(removed)
		res.Ready = core.Union(res.Ready, ready...)
		return nil
	})
	return res, err
}

// repairKeys deletes idle keys and corrects the heads of the others.
func (c *session) repairKeys(ctx context.Context, keyIDs []int64) (int64, []int32, error) {
	states, err := c.loadKeys(ctx, keyIDs)
	if err != nil {
		return 0, nil, err
	}
	var idle []int64
	var used []keyState
	for _, k := range states {
		if k.idle() {
			idle = append(idle, k.id)
		} else {
			used = append(used, k)
		}
	}
	var removed int64
	if len(idle) > 0 {
		list, err := toJSON(idle)
		if err != nil {
			return 0, nil, err
		}
		if removed, err = c.exec(ctx, qKeyDelete, list); err != nil {
			return 0, nil, err
		}
	}
	ready, err := c.updateHeads(ctx, used)
	return removed, ready, err
}
