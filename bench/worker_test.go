package bench

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/queuebox/queuebox/bench/internal/cputime"
	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/test/e2e"
)

// workers lists the delivery and settlement modes of the Go Worker.
var workers = []struct {
	name    string
	options []queuebox.Option
	config  queuebox.WorkerConfig
}{
	{"poll/settle=single", []queuebox.Option{queuebox.WithSeparateSettlements()}, queuebox.WorkerConfig{Delivery: queuebox.DeliverPoll}},
	{"poll/settle=batched", nil, queuebox.WorkerConfig{Delivery: queuebox.DeliverPoll}},
	{"stream/settle=batched", nil, queuebox.WorkerConfig{}},
}

// BenchmarkWorker processes b.N messages with one Go Worker while a producer enqueues batches of
// 1000. client-µs/msg is the combined CPU time of worker and producer.
func BenchmarkWorker(b *testing.B) {
	for _, engine := range []string{e2e.EnginePostgres, e2e.EngineSQLite} {
		b.Run("engine="+engine, func(b *testing.B) {
			for _, handlers := range []int{1, 256, 2000} {
				for _, w := range workers {
					b.Run(fmt.Sprintf("handlers=%d/delivery=%s", handlers, w.name), func(b *testing.B) {
						config := w.config
						config.Queue, config.Concurrency = queueName, handlers
						work(b, open(b, engine), config, w.options...)
					})
				}
			}
		})
	}
}

func work(b *testing.B, db *e2e.Database, config queuebox.WorkerConfig, options ...queuebox.Option) {
	b.Helper()
	s := db.Start(b)
	wire := &trafficCounter{}
	c, err := queuebox.Dial(s.Addr, append(options, wire.option(), queuebox.WithRequestTimeout(time.Minute),
		queuebox.WithLogger(slog.New(slog.NewTextHandler(b.Output(), nil))))...)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = c.Close() })
	enqueue := func(n int) {
		ms := make([]queuebox.NewMessage, n)
		for i := range ms {
			ms[i].Payload = payload
		}
		if _, err := c.EnqueueBatch(b.Context(), queueName, ms); err != nil {
			b.Errorf("enqueue: %v", err)
		}
	}
	// Warm up: create the queue and establish the connection.
	const warm = 100
	enqueue(warm)

	var handled atomic.Int64
	all := make(chan struct{})
	warmed := make(chan struct{})
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- queuebox.NewWorker(c, config).Run(ctx, func(context.Context, *queuebox.Handle) error {
			switch handled.Add(1) {
			case warm:
				close(warmed)
			case warm + int64(b.N):
				close(all)
			}
			return nil
		})
	}()
	<-warmed

	b.ResetTimer()
	wire.reset()
	began := cputime.Self()
	for left := b.N; left > 0 && !b.Failed(); left -= 1000 {
		enqueue(min(left, 1000))
	}
	select {
	case <-all:
	case err := <-ended:
		b.Fatalf("the worker ended: %v", err)
	case <-b.Context().Done():
	}
	stop()
	if err := <-ended; err != nil { // Run returns after the last settlement
		b.Fatal(err)
	}
	b.StopTimer()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "msg/s")
	b.ReportMetric(float64(wire.calls.Load())/float64(b.N), "calls/msg")
	b.ReportMetric(float64(wire.sent.Load())/float64(b.N), "sent-frames/msg")
	b.ReportMetric(float64(wire.received.Load())/float64(b.N), "received-frames/msg")
	b.ReportMetric(float64((cputime.Self()-began).Microseconds())/float64(b.N), "client-µs/msg")
}

// trafficCounter counts a client's unary RPCs and stream frames.
type trafficCounter struct{ calls, sent, received atomic.Int64 }

func (w *trafficCounter) option() queuebox.Option {
	return queuebox.WithDialOptions(
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			w.calls.Add(1)
			return invoke(ctx, method, req, reply, conn, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			s, err := open(ctx, desc, conn, method, opts...)
			return &wireStream{ClientStream: s, wire: w}, err
		}),
	)
}

func (w *trafficCounter) reset() {
	w.calls.Store(0)
	w.sent.Store(0)
	w.received.Store(0)
}

type wireStream struct {
	grpc.ClientStream
	wire *trafficCounter
}

func (s *wireStream) SendMsg(m any) error {
	s.wire.sent.Add(1)
	return s.ClientStream.SendMsg(m)
}

func (s *wireStream) RecvMsg(m any) error {
	s.wire.received.Add(1)
	return s.ClientStream.RecvMsg(m)
}
