package ops

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestBatch_FlagsAndCommands(t *testing.T) {
	b := serve(t)
	require.ErrorContains(t, b.run("enqueue", "jobs", "--require-success").err, "--require-success (require_success)")
	b.ok("queues", "create", "home")
	requireFailure(t, b.run("batch", "get", "home", "b").err, "BATCH_NOT_FOUND")
	requireUsage(t, b.run("batch", "cancel", "home", "", "--yes").err, "batch key")

	b.ok("enqueue", "jobs", "--batch-key=b", "--batch-queue=home")
	b.ok("enqueue", "jobs", "--batch-key=b")
	callback := strings.TrimSpace(b.ok("enqueue", "home", "--after-batch=b", "--require-success"))
	require.Equal(t, "home", b.object("messages", "list", "jobs", "--batch-key=b", "--batch-queue=home")["batchQueue"])
	require.Equal(t, "jobs", b.object("messages", "list", "jobs", "--batch-key=b", "--batch-queue=jobs")["batchQueue"])
	require.Len(t, b.objects("messages", "list", "jobs", "--batch-key=b"), 2)
	require.Contains(t, b.ok("messages", "list", "home", "--after-batch=b"), " after batch b ")

	b.deadLetterNext("code", "no such printer")
	require.Regexp(t, `state +open\nunfinished +0\ncompleted +0\ndead +1\ncancelled +0\nwaiting callbacks +1\n`, b.ok("batch", "get", "home", "b"))
	require.Regexp(t, `state +released\n`, b.ok("batch", "accept-failures", "home", "b"))
	require.Regexp(t, `after batch +b \(requires success\)\nbatch outcome +0 completed, 1 dead, 0 cancelled\n`, b.ok("messages", "get", "home", callback))

	requireUsage(t, b.run("batch", "cancel", "jobs", "b").err, "--yes")
	require.Equal(t, "1", b.object("batch", "cancel", "jobs", "b", "--yes")["cancelledCount"])
}

// serveHalfCancelledBatch starts a server on which CancelBatch fails the given number of times.
func serveHalfCancelledBatch(t *testing.T, failures int64) *fixture {
	t.Helper()
	var calls atomic.Int64
	return serveFake(t, &fake{}, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); method == queueboxv1.ProducerService_GetBatch_FullMethodName {
			return stream.SendMsg(&queueboxv1.GetBatchResponse{Batch: &queueboxv1.Batch{Cancelled: true, UnfinishedCount: 7}})
		}
		if calls.Add(1) <= failures {
			return status.Error(codes.Unavailable, "the server has stopped")
		}
		return stream.SendMsg(&queueboxv1.CancelBatchResponse{})
	}))
}

func TestBatch_CancelContinuesAfterAnOutageInItsFirstCall(t *testing.T) {
	serveHalfCancelledBatch(t, 1).ok("batch", "cancel", "jobs", "b", "--yes")
}

func TestBatch_InterruptedCancellationOfABatchIsReported(t *testing.T) {
	b := serveHalfCancelledBatch(t, 1)
	b.env.RetryFor = -time.Second
	require.ErrorContains(t, b.run("batch", "cancel", "jobs", "b", "--yes").err, "run the command again")
	require.Contains(t, b.run("batch", "get", "jobs", "b").stderr, "cancelled but has 7 unfinished members")
}
