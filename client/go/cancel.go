package queuebox

import (
	"context"
	"fmt"
	"strings"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// CancelTarget identifies the message to cancel.
type CancelTarget = Target

// Target identifies a message within a queue. Set exactly one field.
type Target struct {
	// MessageID is the ID returned by Enqueue.
	MessageID string
	// IdempotencyKey is the key that the message was enqueued with.
	IdempotencyKey string
}

// State is a message state: the name of a MessageState enum value without its prefix.
type State string

// Message states.
const (
	StatePending    State = "PENDING"
	StateProcessing State = "PROCESSING"
	StateCompleted  State = "COMPLETED"
	StateDead       State = "DEAD"
	StateCancelled  State = "CANCELLED"
)

// Cancel cancels a message and returns its resulting state (S14). A pending message becomes
// StateCancelled. A claimed message stays StateProcessing: its worker is notified through
// [Handle.CancelRequested] and may still complete it. A finished message keeps its state.
//
// Cancel is idempotent. If the server is unavailable, it sends the request up to five times.
func (c *Client) Cancel(ctx context.Context, queue string, target CancelTarget) (State, error) {
	req := &queueboxv1.CancelRequest{Queue: queue}
	// Only the client can detect that both fields are set, because the request stores the target in
	// a oneof. If neither is set, the server rejects the request.
	switch {
	case target.MessageID != "" && target.IdempotencyKey != "":
		return "", fmt.Errorf("queuebox: cancel: set MessageID or IdempotencyKey, not both: %w", ErrInvalidArgument)
	case target.MessageID != "":
		req.Target = &queueboxv1.CancelRequest_MessageId{MessageId: target.MessageID}
	case target.IdempotencyKey != "":
		req.Target = &queueboxv1.CancelRequest_IdempotencyKey{IdempotencyKey: target.IdempotencyKey}
	}
	var resp *queueboxv1.CancelResponse
	err := c.produce(ctx, "cancel", true, func(ctx context.Context) (err error) {
		resp, err = c.producer.Cancel(ctx, req)
		return err
	})
	if err != nil {
		return "", err
	}
	return stateOf(resp.GetState()), nil
}

func stateOf(s queueboxv1.MessageState) State {
	if name, ok := strings.CutPrefix(s.String(), "MESSAGE_STATE_"); ok {
		return State(name)
	}
	return ""
}
