package coalesce

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// Kinds of settlement. A settlement is withFollowUps if it also enqueues follow-up messages.
// Otherwise it is keyed if its message is (see [storage.NewMessage.Keyed]), and plain if
// not. A batch never mixes kinds.
const (
	plain = iota
	keyed
	withFollowUps
	settleKinds
)

type settleCall = itemsCall[storage.Settlement, storage.Settled]

// Settle applies settlements in batches with other calls. It returns one result per item and the
// database time of the last statement. items must not be empty.
func (b *Batcher) Settle(ctx context.Context, conn any, items []storage.Settlement) ([]storage.Settled, time.Time, error) {
	var indexes [settleKinds][]int
	for i := range items {
		kind := plain
		switch {
		case len(items[i].FollowUps) > 0:
			kind = withFollowUps
		case b.caps.Keyed(items[i].Ref):
			kind = keyed
		}
		indexes[kind] = append(indexes[kind], i)
	}

	for kind := range indexes {
		if len(indexes[kind]) == len(items) {
			return b.settleKind(ctx, conn, kind, items)
		}
	}
	return b.settleMixed(ctx, conn, items, indexes)
}

// settleMixed splits items by kind of settlement and settles the parts concurrently, in separate
// batches. If only some parts fail, their items get the status ItemUnknown. If the outcome of any
// part's commit is unknown, the whole call fails.
func (b *Batcher) settleMixed(
	ctx context.Context, conn any, items []storage.Settlement, indexes [settleKinds][]int,
) ([]storage.Settled, time.Time, error) {
	var (
		wg        sync.WaitGroup
		mu        sync.Mutex
		out       = make([]storage.Settled, len(items))
		latest    time.Time
		failure   error
		succeeded bool
	)

	for kind, index := range indexes {
		if len(index) == 0 {
			continue
		}

		part := make([]storage.Settlement, len(index))
		for k, i := range index {
			part[k] = items[i]
			out[i].Status = storage.ItemUnknown
		}

		wg.Go(func() {
			results, now, err := b.settleKind(ctx, conn, kind, part)
			mu.Lock()
			defer mu.Unlock()
			for k := range results {
				out[index[k]] = results[k]
			}
			if now.After(latest) {
				latest = now
			}
			succeeded = succeeded || err == nil
			if failure == nil || errors.Is(err, storage.ErrOutcomeUnknown) {
				failure = err
			}
		})
	}
	wg.Wait()

	if !succeeded || errors.Is(failure, storage.ErrOutcomeUnknown) {
		return nil, time.Time{}, failure
	}
	return out, latest, nil
}

func (b *Batcher) settleKind(ctx context.Context, conn any, kind int, items []storage.Settlement) ([]storage.Settled, time.Time, error) {
	call := &settleCall{
		pending: items, results: make([]storage.Settled, len(items)),
		status: func(s *storage.Settled) *storage.ItemStatus { return &s.Status },
	}

	l := b.settle[kind]
	key := flowKey{queue: items[0].Ref.QueueID, conn: conn}
	size := weight{}
	for i := range items {
		it := &items[i]
		size = size.plus(weight{1, int64(len(it.Result) + len(it.Error))})
		for k := range it.FollowUps {
			size = size.plus(weight{1, it.FollowUps[k].WireBytes})
		}
	}

	if kind == withFollowUps {
		ctx = gate.With(ctx, gate.From(ctx).Unreserved()) // an enqueue must not take a reserved connection
	}
	err := l.do(ctx, key, size, call)
	switch {
	case !errors.Is(err, storage.ErrLocked) || ctx.Err() != nil:
	case kind == plain: // only row locks can block the call; the backend limits those waits
		b.cfg.Metrics.Batched(b.lockWait.name, 1, len(call.pending))
		err = l.doAlone(gate.User{}, call, lockPolicy{})
	default:
		err = b.lockWait.do(ctx, key, size, func() error { return l.doAlone(gate.From(ctx).Unreserved(), call, lockPolicy{}) })
	}

	if err := call.finish(err); err != nil {
		return nil, time.Time{}, err
	}
	return call.results, call.now, nil
}

func (b *Batcher) runSettle(ctx context.Context, calls []*settleCall, p lockPolicy) ([]disposition, error) {
	items := concat(calls, (*settleCall).pendingItems)
	var followUps []storage.NewMessage
	for i := range items {
		followUps = append(followUps, items[i].FollowUps...)
	}
	if err := b.cfg.Precede(ctx, followUps, cmp.Or(p.timeout, defaultLockTimeout)); err != nil {
		return nil, err
	}

	start := b.cfg.Now()
	res, err := b.cfg.Store.Settle(ctx, storage.SettleParams{Items: items, LockWait: p.timeout})
	if err != nil {
		return nil, err
	}

	b.cfg.Settled(res, b.cfg.Now().Sub(start))
	return distribute(calls, res.Items, res.Now), nil
}
