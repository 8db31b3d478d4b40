package coalesce

import (
	"context"
	"errors"

	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

type renewCall = itemsCall[storage.Renewal, storage.Renewed]

// Renew renews leases in a batch with other calls. items must not be empty.
func (b *Batcher) Renew(ctx context.Context, conn any, items []storage.Renewal) (storage.RenewResult, error) {
	call := &renewCall{
		pending: items, results: make([]storage.Renewed, len(items)),
		status: func(r *storage.Renewed) *storage.ItemStatus { return &r.Status },
	}
	size := weight{items: len(items)}
	for i := range items {
		size.bytes += int64(len(items[i].Checkpoint.Data))
	}

	err := b.renew.do(ctx, flowKey{queue: items[0].Ref.QueueID, conn: conn}, size, call)
	if errors.Is(err, storage.ErrLocked) && ctx.Err() == nil {
		b.cfg.Metrics.Batched(b.lockWait.name, 1, len(call.pending))
		err = b.renew.doAlone(gate.User{}, call, lockPolicy{})
	}

	if err := call.finish(err); err != nil {
		return storage.RenewResult{}, err
	}
	return storage.RenewResult{Items: call.results, Now: call.now}, nil
}

func (b *Batcher) runRenew(ctx context.Context, calls []*renewCall, p lockPolicy) ([]disposition, error) {
	res, err := b.cfg.Store.Renew(ctx, storage.RenewParams{Items: concat(calls, (*renewCall).pendingItems), LockWait: p.timeout})
	if err != nil {
		return nil, err
	}
	b.cfg.Renewed(res)
	return distribute(calls, res.Items, res.Now), nil
}
