package queuebox

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// settleUnary sends st without batching, as a Complete, Retry, DeadLetter or Release RPC.
func (c *Client) settleUnary(ctx context.Context, st *settlement) settleResult {
	ctx, cancel := context.WithTimeout(ctx, leaseCallTimeout)
	defer cancel()

	var (
		settled Settled
		err     error
	)
	switch item := st.item.GetAction().(type) {
	case *queueboxv1.SettleItem_Complete:
		var resp *queueboxv1.CompleteResponse
		resp, err = c.worker.Complete(ctx, item.Complete)
		settled = Settled{
			Outcome:        OutcomeCompleted,
			AlreadySettled: resp.GetAlreadySettled(),
			CompleteTime:   timeOf(resp.GetCompleteTime()),
			FollowUpIDs:    resp.GetFollowUpMessageIds(),
		}
	case *queueboxv1.SettleItem_Retry:
		var resp *queueboxv1.RetryResponse
		resp, err = c.worker.Retry(ctx, item.Retry)
		settled = Settled{
			Outcome:        outcomeOf(resp.GetOutcome()),
			AlreadySettled: resp.GetAlreadySettled(),
			AvailableTime:  timeOf(resp.GetAvailableTime()),
		}
	case *queueboxv1.SettleItem_DeadLetter:
		var resp *queueboxv1.DeadLetterResponse
		resp, err = c.worker.DeadLetter(ctx, item.DeadLetter)
		settled = Settled{Outcome: OutcomeDead, AlreadySettled: resp.GetAlreadySettled()}
	case *queueboxv1.SettleItem_Release:
		var resp *queueboxv1.ReleaseResponse
		resp, err = c.worker.Release(ctx, item.Release)
		settled = Settled{
			Outcome:        outcomeOf(resp.GetOutcome()),
			AlreadySettled: resp.GetAlreadySettled(),
			AvailableTime:  timeOf(resp.GetAvailableTime()),
		}
	}
	if err != nil {
		return settleResult{err: fromRPC(st.op, err).orTooLarge(st.item), sent: true}
	}
	return settleResult{settled: settled, sent: true}
}

// settleBatch sends a batch and delivers a result to each settlement.
func (c *Client) settleBatch(batch []*settlement) {
	if len(batch) == 1 {
		batch[0].result <- c.settleUnary(c.lifetime, batch[0])
		return
	}

	req := &queueboxv1.BatchSettleRequest{Items: make([]*queueboxv1.SettleItem, len(batch))}
	for i, st := range batch {
		req.Items[i] = st.item
	}

	ctx, cancel := context.WithTimeout(c.lifetime, leaseCallTimeout)
	resp, err := c.worker.BatchSettle(ctx, req)
	cancel()
	if err == nil {
		err = checkResults(batch, resp.GetResults())
	}
	if err != nil {
		if e := fromRPC("settle", err); e.shouldSplit(batch) {
			// A single item or the batch's total size may have caused the rejection. Send each half
			// separately, so that the valid items succeed.
			c.settleBatch(batch[:len(batch)/2])
			c.settleBatch(batch[len(batch)/2:])
			return
		}
		for _, st := range batch {
			st.result <- settleResult{err: fromRPC(st.op, err), sent: true}
		}
		return
	}

	for i, st := range batch {
		st.result <- resultOf(st.op, resp.GetResults()[i])
	}
}

// checkResults verifies that results correspond one-to-one to batch, so that a handle never
// receives another claim's result.
func checkResults(batch []*settlement, results []*queueboxv1.SettleResult) error {
	if len(results) != len(batch) {
		return status.Errorf(codes.Internal, "server returned %d results for %d settlements", len(results), len(batch))
	}
	for i, st := range batch {
		if token := results[i].GetClaimToken(); token != "" && token != st.token {
			return status.Errorf(codes.Internal, "server returned the wrong claim token in result %d", i)
		}
		if results[i].GetError() == nil && outcomeOf(results[i].GetOutcome()) == "" {
			return status.Errorf(codes.Internal, "result %d has no outcome", i)
		}
	}
	return nil
}

func resultOf(op string, r *queueboxv1.SettleResult) settleResult {
	if r.GetError() != nil {
		return settleResult{err: fromItem(op, r.GetError()), sent: true}
	}
	return settleResult{sent: true, settled: Settled{
		Outcome:        outcomeOf(r.GetOutcome()),
		AlreadySettled: r.GetAlreadySettled(),
		AvailableTime:  timeOf(r.GetAvailableTime()),
		CompleteTime:   timeOf(r.GetCompleteTime()),
		FollowUpIDs:    r.GetFollowUpMessageIds(),
	}}
}

// shouldSplit reports whether the server rejected the whole batch for a reason that may apply to
// only some items.
func (e *Error) shouldSplit(batch []*settlement) bool {
	if !e.rejected() || e.busy() {
		return false
	}
	switch e.Code() {
	case codes.Unauthenticated:
		return false // smaller batches would fail too, because they use the same credentials
	case codes.PermissionDenied:
		return slices.ContainsFunc(batch, func(st *settlement) bool { return st.queue != batch[0].queue })
	default:
		return true
	}
}
