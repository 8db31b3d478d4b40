package drive

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// connections is the number of gRPC connections that dial opens.
const connections = 4

// stubs bundles the service clients of one connection.
type stubs struct {
	queueboxv1.ProducerServiceClient
	queueboxv1.WorkerServiceClient
}

func dial(address string) ([]stubs, func(), error) {
	conns := make([]*grpc.ClientConn, 0, connections)
	closeAll := func() {
		for _, c := range conns {
			_ = c.Close()
		}
	}
	out := make([]stubs, connections)
	for i := range out {
		c, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableServiceConfig(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
		if err != nil {
			closeAll()
			return nil, nil, fmt.Errorf("dial %s: %w", address, err)
		}
		conns = append(conns, c)
		out[i] = stubs{queueboxv1.NewProducerServiceClient(c), queueboxv1.NewWorkerServiceClient(c)}
	}
	return out, closeAll, nil
}

// callers is a load generator in which each goroutine repeatedly enqueues, claims and completes a
// batch. A batch size of 1 uses the single-message RPCs.
type callers struct {
	callers, batch int

	spec     Spec
	stubs    []stubs
	closeAll func()
	bodies   *bodies
	number   *atomic.Int64
}

func (c callers) open(_ context.Context, s Spec) (load, error) {
	var err error
	c.spec = s
	c.bodies = newBodies(s.Payload, nil)
	c.number = &atomic.Int64{}
	c.stubs, c.closeAll, err = dial(s.Server)
	return &c, err
}

func (c *callers) close() { c.closeAll() }

func (c *callers) fill(ctx context.Context, n int) error {
	const maxBatch = 1000
	for ; n > 0; n -= maxBatch {
		if err := c.enqueue(ctx, c.stubs[0], min(n, maxBatch)); err != nil {
			return err
		}
	}
	return nil
}

func (c *callers) cycle(ctx context.Context, m *Meter) error {
	return runGroup(ctx, c.callers, func(ctx context.Context, i int) error {
		s := c.stubs[i%len(c.stubs)]
		// Finish the current cycle even after ctx is canceled. An abandoned lease would block its
		// ordering key for 30 s and distort the next measurement.
		call := context.WithoutCancel(ctx)
		for ctx.Err() == nil {
			start := time.Now()
			if err := c.enqueue(call, s, c.batch); err != nil {
				return err
			}
			m.Took(StepEnqueue, start)

			for left := c.batch; left > 0; {
				start = time.Now()
				claimed, err := s.Claim(call, &queueboxv1.ClaimRequest{Queue: c.spec.Queue, MaxMessages: int32(left), WaitMs: 1000, WorkerId: workerName(i)})
				if err != nil {
					return err
				}
				if len(claimed.GetMessages()) == 0 {
					select {
					case <-ctx.Done():
						return nil
					default:
						continue
					}
				}
				m.Took(StepClaim, start)

				start = time.Now()
				if err := c.complete(call, s, claimed.GetMessages()); err != nil {
					return err
				}
				m.Took(StepComplete, start)

				left -= len(claimed.GetMessages())
				m.Done(len(claimed.GetMessages()))
			}
		}
		return nil
	})
}

func workerName(i int) string { return "worker-" + strconv.Itoa(i) }

func (c *callers) request() *queueboxv1.EnqueueRequest {
	r := &queueboxv1.EnqueueRequest{Queue: c.spec.Queue, Payload: c.bodies.bytes()}
	if c.spec.Keys > 0 {
		r.OrderingKey = "key-" + strconv.FormatInt(c.number.Add(1)%int64(c.spec.Keys), 10)
	}
	return r
}

func (c *callers) enqueue(ctx context.Context, s stubs, n int) error {
	if n == 1 {
		_, err := s.Enqueue(ctx, c.request())
		return err
	}
	request := &queueboxv1.BatchEnqueueRequest{Requests: make([]*queueboxv1.EnqueueRequest, n)}
	for i := range request.GetRequests() {
		request.Requests[i] = c.request()
	}
	_, err := s.BatchEnqueue(ctx, request)
	return err
}

func (c *callers) complete(ctx context.Context, s stubs, messages []*queueboxv1.ClaimedMessage) error {
	if len(messages) == 1 {
		_, err := s.Complete(ctx, completion(c.spec.Queue, messages[0]))
		return err
	}
	response, err := s.BatchSettle(ctx, &queueboxv1.BatchSettleRequest{Items: completions(c.spec.Queue, messages)})
	if err != nil {
		return err
	}
	return settled(response.GetResults())
}

func completion(queue string, m *queueboxv1.ClaimedMessage) *queueboxv1.CompleteRequest {
	return &queueboxv1.CompleteRequest{Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}
}

func completions(queue string, messages []*queueboxv1.ClaimedMessage) []*queueboxv1.SettleItem {
	items := make([]*queueboxv1.SettleItem, len(messages))
	for i, m := range messages {
		items[i] = &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: completion(queue, m)}}
	}
	return items
}

var errNotSettled = errors.New("a message was not completed")

func settled(results []*queueboxv1.SettleResult) error {
	for _, r := range results {
		if r.GetError() != nil {
			return fmt.Errorf("%w: %s", errNotSettled, r.GetError().GetMessage())
		}
	}
	return nil
}
