package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// completeWith atomically completes a message and enqueues the new messages in it.FollowUps (S10).
// It returns the ids of the queues that received a new message. If a new message is rejected, a
// savepoint undoes this completion without affecting the other settlements in the batch.
func (c *session) completeWith(ctx, txCtx context.Context, now time.Time, keys keySet, it storage.Settlement) (storage.Settled, []int64, error) {
	encoded := column.EncodeAll(it.FollowUps)
	if err := c.control(txCtx, "SAVEPOINT completion"); err != nil {
		return storage.Settled{}, nil, err
	}
	var touched keySet
	if keys != nil {
		touched = make(keySet)
	}
	res, err := c.settle(txCtx, now, touched, it)
	if err != nil {
		return storage.Settled{}, nil, err
	}
	var queues []int64
	if res.Status == storage.ItemApplied {
		queues, err = c.followUp(ctx, txCtx, it, encoded, &res)
		if errors.Is(err, storage.ErrQueueNotFound) {
			res = storage.Settled{Status: storage.ItemQueueNotFound}
		} else if err != nil {
			return storage.Settled{}, nil, err
		}
	}
	if res.Status == storage.ItemKeyReused || res.Status == storage.ItemQueueNotFound {
		if err := c.control(txCtx, "ROLLBACK TO completion"); err != nil {
			return storage.Settled{}, nil, err
		}
		touched = nil
	}
	for id := range touched {
		keys[id] = struct{}{}
	}
	err = c.control(txCtx, "RELEASE completion")
	return res, queues, err
}

// followUp enqueues the new messages in it.FollowUps. It stores their references in the completed
// message's row, so that a retried completion returns the same ids (S5).
func (c *session) followUp(ctx, txCtx context.Context, it storage.Settlement, encoded []column.Encoded, res *storage.Settled) ([]int64, error) {
	b := newEnqueueBatch(c)
	out, err := b.run(ctx, txCtx, it.FollowUps, encoded)
	if err != nil {
		return nil, err
	}
	queues := core.AddFollowUps(res, out.Items)
	if b.reused {
		return nil, nil
	}
	_, err = c.exec(txCtx, qCompleteFollowUps, core.IDOf(it.Ref.Position), string(core.EncodeRefs(res.FollowUps)))
	return queues, err
}
