package queuebox

import (
	"context"
	"slices"

	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type heartbeatServer = queueboxv1.WorkerService_HeartbeatServer

// Heartbeat passes each request's renewals to BatchRenew. Like the server, it reports a failure on
// each item.
func (f *fake) Heartbeat(stream heartbeatServer) error {
	n := f.record("heartbeat", nil)
	if f.onHeartbeat != nil {
		if handled, err := f.onHeartbeat(n, stream); handled {
			return err
		}
	}
	defer f.record("heartbeat ended", nil)
	ctx := stream.Context()
	out := make(chan *queueboxv1.HeartbeatResponse, 16)
	f.mu.Lock()
	f.streams = append(f.streams, out)
	f.mu.Unlock()
	go func() {
		for req, err := stream.Recv(); err == nil; req, err = stream.Recv() {
			out <- &queueboxv1.HeartbeatResponse{Sequence: req.GetSequence(), Results: f.renewOnStream(ctx, req)}
		}
	}()
	for {
		select {
		case resp := <-out:
			_ = stream.Send(resp)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (f *fake) renewOnStream(ctx context.Context, req *queueboxv1.HeartbeatRequest) []*queueboxv1.RenewResult {
	if len(req.GetRenewals()) == 0 {
		return nil
	}
	f.record("streamed", req)
	resp, err := f.BatchRenew(ctx, &queueboxv1.BatchRenewRequest{Queue: req.GetQueue(), Items: req.GetRenewals()})
	if err != nil {
		failed := &queueboxv1.RenewResult_Error{Error: &queueboxv1.ItemError{Code: int32(status.Code(err))}}
		return slices.Repeat([]*queueboxv1.RenewResult{{Outcome: failed}}, len(req.GetRenewals()))
	}
	return resp.GetResults()
}

// signal sends a frame on every Heartbeat stream.
func (f *fake) signal(resp *queueboxv1.HeartbeatResponse) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.streams {
		select {
		case s <- resp:
		default:
		}
	}
}
