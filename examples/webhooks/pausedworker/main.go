// Command pausedworker claims, processes and completes one message. The demo suspends this process
// until the lease expires, to show that a worker cannot complete a message after its lease ends.
//
// By default, pausedworker uses the generated gRPC stubs and sends Complete despite the expiry, and
// the server rejects the request. With -client, pausedworker uses the Go client, which detects the
// expiry and does not send Complete.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/examples/webhooks/internal/webhook"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func main() {
	var o options
	flag.StringVar(&o.server, "server", "127.0.0.1:7420", "address of queuebox-server")
	flag.StringVar(&o.queue, "queue", "webhooks", "queue to claim from")
	flag.StringVar(&o.workerID, "worker-id", "paused-worker", "name of this worker")
	flag.StringVar(&o.downstream, "downstream", "", "URL that the delivery is posted to")
	flag.DurationVar(&o.lease, "lease", 1500*time.Millisecond, "lease duration")
	useClient := flag.Bool("client", false, "use the Go client")
	flag.Parse()

	o.out = os.Stdout
	work := o.runStub
	if *useClient {
		work = o.runClient
	}
	if err := work(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "pausedworker:", err)
		os.Exit(1)
	}
}

type options struct {
	server, queue, workerID, downstream string
	lease                               time.Duration
	out                                 io.Writer
}

func (o options) logf(format string, args ...any) { fmt.Fprintf(o.out, format+"\n", args...) }

// post calls the downstream service. It sets no timeout, so the request can still succeed after the
// demo suspends and resumes this process.
func (o options) post(ctx context.Context, attributes map[string]string, body []byte) error {
	d := webhook.Downstream{URL: o.downstream, Client: &http.Client{}}
	return d.Post(ctx, attributes[webhook.AttributeDelivery], attributes[webhook.AttributeEvent], body)
}

// runStub claims and processes one message with the generated gRPC stubs. It never renews the
// lease.
func (o options) runStub(ctx context.Context) error {
	conn, err := grpc.NewClient(o.server, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableServiceConfig())
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer func() { _ = conn.Close() }()
	api := queueboxv1.NewWorkerServiceClient(conn)

	claim, err := api.Claim(ctx, &queueboxv1.ClaimRequest{
		Queue: o.queue, WorkerId: o.workerID, ClaimId: uuid.NewString(), LeaseMs: o.lease.Milliseconds(), WaitMs: 10_000,
	})
	if err != nil {
		return fmt.Errorf("claim: %w", err)
	}
	if len(claim.GetMessages()) == 0 {
		return fmt.Errorf("nothing to claim: %s", claim.GetEmptyReason())
	}
	claimed := claim.GetMessages()[0]
	m := claimed.GetMessage()
	o.logf("claimed %s, attempt %d, lease %d ms", m.GetMessageId(), m.GetAttempt(), claimed.GetLeaseRemainingMs())

	if err := o.post(ctx, m.GetAttributes(), m.GetPayload()); err != nil {
		return err
	}
	o.logf("work done, sending Complete")

	done, err := api.Complete(ctx, &queueboxv1.CompleteRequest{
		Queue: o.queue, MessageId: m.GetMessageId(), ClaimToken: claimed.GetClaimToken(),
	})
	if err != nil {
		o.logf("Complete refused: %s", explain(err))
		o.logf("a real worker would now roll back and claim another message")
		return nil
	}
	o.logf("Complete accepted at %s", done.GetCompleteTime().AsTime().Format(time.TimeOnly))
	return nil
}

// explain formats an error's gRPC code and ErrorInfo.
func explain(err error) string {
	s := status.Convert(err)
	var b strings.Builder
	fmt.Fprintf(&b, "code %s", s.Code())
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			fmt.Fprintf(&b, ", reason %s, cause %s, domain %s", info.GetReason(), info.GetMetadata()["cause"], info.GetDomain())
		}
	}
	fmt.Fprintf(&b, ": %q", s.Message())
	return b.String()
}

// runClient claims and processes one message with the Go client. The client returns a
// [queuebox.Handle] for the message and cancels the handle's context if the lease expires.
//
//nolint:contextcheck // the handle's context derives from ctx
func (o options) runClient(ctx context.Context) error {
	client, err := queuebox.Dial(o.server)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer func() { _ = client.Close() }()

	handles, err := client.Claim(ctx, queuebox.ClaimOptions{
		Queue: o.queue, WorkerID: o.workerID, Max: 1, Lease: o.lease, Wait: 10 * time.Second,
	})
	if err != nil {
		return fmt.Errorf("claim: %w", err)
	}
	if len(handles) == 0 {
		return errors.New("nothing to claim")
	}
	h := handles[0]
	held := h.Context() // cancelled with cause ErrClaimLost if the lease expires
	o.logf("claimed %s, attempt %d, renewing automatically", h.Message().ID, h.Message().Attempt)

	if err := o.post(held, h.Message().Attributes, h.Message().Payload); err != nil {
		if cause := context.Cause(held); errors.Is(cause, queuebox.ErrClaimLost) {
			o.logf("Complete not sent: %v", cause)
			return nil
		}
		return err
	}

	if _, err := h.Complete(ctx); err != nil {
		if e, ok := errors.AsType[*queuebox.Error](err); ok && e.Cause == queuebox.CauseLocalDeadline {
			o.logf("Complete not sent: %v", err)
			return nil
		}
		o.logf("Complete refused: %v", err)
		return nil
	}
	o.logf("Complete accepted")
	return nil
}
