package broker

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/storage"
)

// expirePageSize limits how many leases one storage call ends.
const expirePageSize = 500

// endLeases ends the leases that the stream still holds, as ExpireOnClose requires (T3). If that
// fails, the leases expire at their normal time.
func (s *session) endLeases(ctx context.Context) {
	// Group the leases by queue id, because endLeasePage handles one queue at a time.
	byQueue := map[int64][]lease.Held{}
	for _, h := range s.watch.Held() {
		byQueue[h.Claim.Ref.QueueID] = append(byQueue[h.Claim.Ref.QueueID], h)
	}
	var pages [][]lease.Held
	for _, held := range byQueue {
		pages = slices.AppendSeq(pages, slices.Chunk(held, expirePageSize))
	}

	for _, page := range pages {
		if err := s.endLeasePage(ctx, page); err != nil {
			s.log.WarnContext(ctx, "cannot end the leases of a closed Heartbeat stream; they will expire", "error", err)
			return
		}
	}
}

// endLeasePage ends the given leases by shortening them to a millisecond. It skips a lease whose
// end time in the database differs from the one that the stream last saw. Such a difference means
// that the worker renewed the lease outside this stream and is still using it. A lease renewed
// between that check and the update is ended anyway.
func (s *session) endLeasePage(ctx context.Context, held []lease.Held) error {
	call, cancel := s.db.Statement(ctx)
	defer cancel()

	queueID := held[0].Claim.Ref.QueueID
	p := storage.ListMessagesParams{QueueID: queueID, States: []storage.State{storage.StateProcessing}, Limit: len(held)}
	for _, h := range held {
		p.Refs = append(p.Refs, h.Claim.Ref)
	}
	stored, err := s.db.ListMessages(call, p)
	if err != nil {
		return err
	}

	leaseEnds := make(map[storage.Ref]time.Time, len(held))
	for i := range stored.Messages {
		leaseEnds[stored.Messages[i].Ref] = stored.Messages[i].LeaseEnd
	}
	var items []storage.Renewal
	for _, h := range held {
		if leaseEnds[h.Claim.Ref].Equal(h.LeaseEnd) {
			// Request the shortest lease, because zero would reuse the previous lease duration.
			items = append(items, storage.Renewal{Ref: h.Claim.Ref, Token: h.Claim.Token, Lease: api.LeaseFloor, MaxLease: api.LeaseFloor})
		}
	}
	if len(items) == 0 {
		return nil
	}

	res, err := s.batcher.Renew(call, s.caller.FairnessKey, items)
	if err != nil {
		return err
	}

	s.dispatch.LeasesShortened(items, res)
	for _, r := range res.Items {
		if r.Status == storage.ItemApplied {
			s.metrics.StreamLeasesEnded.Inc()
		}
	}
	return nil
}
