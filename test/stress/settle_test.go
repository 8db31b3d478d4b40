package stress

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A sender sends one settlement: as a unary call or in a client transaction.
type sender func(context.Context, *queueboxv1.SettleItem) (*queueboxv1.SettleResult, error)

// errUnknown is a sender's error if it received no result.
var errUnknown = status.Error(codes.Unavailable, "the outcome is unknown")

// settle sends and records one settlement of delivery d.
func (r *run) settle(ctx context.Context, d Event, op Op, send sender) Status {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return r.history.Do(Event{Op: op, Queue: d.Queue, Payload: d.Payload, ID: d.ID, Token: d.Token}, func(e *Event) {
		item := settleItem(d, op)
		res, err := send(ctx, item)
		r.latency.Add((int64(min(r.history.Now()-e.Start, 2*time.Second)) - r.latency.Load()) / 16)
		if problem := res.GetError(); problem != nil {
			err = status.Error(codes.Code(problem.GetCode()), problem.GetMessage())
		}
		switch reason := res.GetError().GetReason(); {
		case reason == queueboxv1.ErrorReason_ERROR_REASON_CLAIM_SETTLED:
			e.Status, e.Outcome = Conflict, strings.ToUpper(res.GetError().GetMetadata()["outcome"])
		case reason == queueboxv1.ErrorReason_ERROR_REASON_CLAIM_LOST,
			reason == queueboxv1.ErrorReason_ERROR_REASON_MESSAGE_NOT_FOUND && r.history.RewoundSince(d.Start):
			e.Status = Refused
			r.count(refusals, 1)
		case err != nil:
			r.statusOf(op, e.Start, fmt.Errorf("%s: %w", d.Payload, err))
		default:
			e.Status, e.Outcome = Applied, strings.TrimPrefix(res.GetOutcome().String(), "SETTLE_OUTCOME_")
			if res.GetAlreadySettled() {
				e.Status = Repeated
			} else if op == Complete {
				r.count(completions, 1)
			}
			if res.GetCompleteTime() != nil || res.GetAvailableTime() != nil {
				e.Result = fmt.Sprint(res.GetCompleteTime().AsTime(), res.GetAvailableTime().AsTime(), res.GetFollowUpMessageIds())
			}
			for i, id := range res.GetFollowUpMessageIds() {
				r.recordEnqueue(d.End, item.GetComplete().GetFollowUps()[i], id)
			}
		}
	}).Status
}

func settleItem(d Event, op Op) *queueboxv1.SettleItem {
	item := &queueboxv1.SettleItem{}
	switch op {
	case Retry:
		item.Action = &queueboxv1.SettleItem_Retry{Retry: &queueboxv1.RetryRequest{
			Queue: d.Queue, MessageId: d.ID, ClaimToken: d.Token, Error: "stress",
		}}
	case DeadLetter:
		item.Action = &queueboxv1.SettleItem_DeadLetter{DeadLetter: &queueboxv1.DeadLetterRequest{Queue: d.Queue, MessageId: d.ID, ClaimToken: d.Token, ReasonCode: "stress"}}
	case Release:
		item.Action = &queueboxv1.SettleItem_Release{Release: &queueboxv1.ReleaseRequest{
			Queue: d.Queue, MessageId: d.ID, ClaimToken: d.Token,
		}}
	default:
		item.Action = &queueboxv1.SettleItem_Complete{Complete: &queueboxv1.CompleteRequest{Queue: d.Queue, MessageId: d.ID, ClaimToken: d.Token, FollowUps: followUps(d)}}
	}
	return item
}

// followUps returns the messages to enqueue with d's completion, usually none (S10). They depend
// only on the delivery, so a retry sends the same messages. They inherit its group and its batch.
func followUps(d Event) []*queueboxv1.EnqueueRequest {
	hash := crc32.ChecksumIEEE([]byte(d.Token))
	name := d.Token
	oneIn := uint32(12)
	var attempts int32
	if batch := d.Payload.batch(); batch != "" {
		name = batch + "/" + name
		oneIn = 6
		attempts = memberAttempts
	}
	if hash%oneIn != 0 {
		return nil
	}
	return []*queueboxv1.EnqueueRequest{
		{Queue: skipQueue, Payload: []byte(skipQueue + "/" + name), OrderingKey: d.Key, MaxAttempts: attempts},
		{Queue: blockQueue, Payload: []byte(blockQueue + "/" + name), OrderingKey: fmt.Sprint("key-", hash/12%keyCount), MaxAttempts: attempts},
	}
}

// send is the sender for unary calls.
func (rep *replica) send(ctx context.Context, item *queueboxv1.SettleItem) (*queueboxv1.SettleResult, error) {
	switch {
	case item.GetRetry() != nil:
		out, err := rep.Retry(ctx, item.GetRetry())
		return withError(&queueboxv1.SettleResult{Outcome: out.GetOutcome(), AlreadySettled: out.GetAlreadySettled(), AvailableTime: out.GetAvailableTime()}, err)
	case item.GetRelease() != nil:
		out, err := rep.Release(ctx, item.GetRelease())
		return withError(&queueboxv1.SettleResult{Outcome: out.GetOutcome(), AlreadySettled: out.GetAlreadySettled(), AvailableTime: out.GetAvailableTime()}, err)
	case item.GetDeadLetter() != nil:
		out, err := rep.DeadLetter(ctx, item.GetDeadLetter())
		return withError(&queueboxv1.SettleResult{Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_DEAD, AlreadySettled: out.GetAlreadySettled()}, err)
	}
	out, err := rep.Complete(ctx, item.GetComplete())
	if err == nil && !out.GetAlreadySettled() {
		rep.completed.Add(1)
	}
	return withError(&queueboxv1.SettleResult{
		Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_COMPLETED, AlreadySettled: out.GetAlreadySettled(),
		CompleteTime: out.GetCompleteTime(), FollowUpMessageIds: out.GetFollowUpMessageIds(),
	}, err)
}

// withError copies the details of a unary call's error into res.
func withError(res *queueboxv1.SettleResult, err error) (*queueboxv1.SettleResult, error) {
	st := status.Convert(err)
	for _, detail := range st.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			reason := queueboxv1.ErrorReason(queueboxv1.ErrorReason_value["ERROR_REASON_"+info.GetReason()])
			res.Error = &queueboxv1.ItemError{Code: int32(st.Code()), Reason: reason, Message: st.Message(), Metadata: info.GetMetadata()}
		}
	}
	return res, err
}

// sendWithSQL is the sender that completes a message in a client transaction (E12). It sends other
// settlements as unary calls.
func (a *actor) sendWithSQL(ctx context.Context, item *queueboxv1.SettleItem) (*queueboxv1.SettleResult, error) {
	req := item.GetComplete()
	if req == nil {
		return a.replica().send(ctx, item)
	}
	found, err := a.completeWithSQL(ctx, req)
	switch {
	case err != nil:
		return nil, errUnknown
	case !found:
		return &queueboxv1.SettleResult{Error: &queueboxv1.ItemError{Reason: queueboxv1.ErrorReason_ERROR_REASON_CLAIM_LOST}}, nil
	}
	return &queueboxv1.SettleResult{Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_COMPLETED}, nil
}

// completeWithSQL commits the complete statement of GetTransactionSql and reports whether it
// returned a row. It fetches a queue's SQL only once, like an application that keeps it across
// restores.
func (a *actor) completeWithSQL(ctx context.Context, req *queueboxv1.CompleteRequest) (found bool, err error) {
	statement, ok := a.savedSQL.Load(req.GetQueue())
	if !ok {
		out, err := a.replica().Admin.GetTransactionSql(ctx, &queueboxv1.GetTransactionSqlRequest{Queue: req.GetQueue()})
		if err != nil {
			return false, err
		}
		for _, s := range out.GetStatements() {
			if s.GetName() == "complete" {
				statement, _ = a.savedSQL.LoadOrStore(req.GetQueue(), s.GetSql())
			}
		}
	}
	err = a.transact(ctx, func(ctx context.Context, tx *sql.Tx) (err error) {
		found, err = returnsRow(ctx, tx, statement.(string), req.GetMessageId(), req.GetClaimToken(), []byte("done"))
		return err
	})
	return found, err
}

func returnsRow(ctx context.Context, tx *sql.Tx, query string, args ...any) (found bool, err error) {
	rows, err := tx.QueryContext(ctx, query, args...)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	for rows.Next() {
		found = true
	}
	return found, rows.Err()
}
