package stress

import (
	"context"
	"sync"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// workOnStream handles one batch after renewing it on a Heartbeat stream with expire_on_close. It
// sometimes breaks the stream, so that the end of the leases races with the settlements (T3).
func (r *run) workOnStream(ctx context.Context, a *actor) {
	streamCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	claim := Event{Span: Span{Start: r.history.Now()}, Queue: a.mainQueue(), Lease: a.lease(), ExpireOnClose: true}
	out, err := a.replica().Claim(streamCtx, &queueboxv1.ClaimRequest{
		Queue:       claim.Queue,
		WorkerId:    "stream",
		LeaseMs:     claim.Lease.Milliseconds(),
		MaxMessages: 1 + a.Int32N(6),
		MaxBytes:    pick(a.Rand, 0, 0, 1+a.Int64N(60)),
		WaitMs:      200,
	})
	r.statusOf(Deliver, claim.Start, err)
	stream, streamErr := a.replica().Heartbeat(streamCtx)
	var deliveries []Event
	for _, m := range out.GetMessages() {
		deliveries = append(deliveries, r.recordDelivery(claim, m))
	}
	if streamErr == nil {
		for _, d := range deliveries {
			r.renewOnStream(stream, d)
		}
	}
	if a.oneIn(8) {
		cancel()
	}
	var handlers sync.WaitGroup
	for _, d := range deliveries {
		h := a.fork()
		handlers.Go(func() { h.handle(ctx, d, h.replica().send) })
	}
	handlers.Wait()
}

// renewOnStream sends and records a renewal of delivery d.
func (r *run) renewOnStream(stream queueboxv1.WorkerService_HeartbeatClient, d Event) {
	renewal := Event{Op: Renew, Queue: d.Queue, Payload: d.Payload, ID: d.ID, Token: d.Token}
	r.history.Do(renewal, func(e *Event) {
		items := []*queueboxv1.RenewItem{{MessageId: d.ID, ClaimToken: d.Token}}
		// Recv reports a broken stream.
		_ = stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: d.Queue, Renewals: items, ExpireOnClose: true})
		out, err := stream.Recv()
		for err == nil && out.GetSequence() == 0 { // a revocation, or a notice of draining
			out, err = stream.Recv()
		}
		switch {
		case err != nil:
		case out.GetResults()[0].GetRenewed() != nil:
			e.Status = Applied
			r.count(streamClaims, 1)
		case out.GetResults()[0].GetError().GetReason() == queueboxv1.ErrorReason_ERROR_REASON_CLAIM_LOST:
			e.Status = Refused
		}
	})
}
