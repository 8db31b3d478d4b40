package docs

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/nginx"
)

// With the documented settings, a Heartbeat stream can send more than nginx's default limit of 1 MB.
func TestNginxSettings(t *testing.T) {
	need.Slow(t, "starts nginx")
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	address := e2e.FreeAddr(t)
	nginx.Start(t, address, e2e.SQLite(t).Start(t).Addr)
	client := e2e.Dial(t, address)
	_, err := client.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q"}, grpc.WaitForReady(true))
	require.NoError(t, err)
	claimed, err := client.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q"})
	require.NoError(t, err)
	m := claimed.GetMessages()[0]
	renewal := &queueboxv1.RenewItem{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}
	renewals := slices.Repeat([]*queueboxv1.RenewItem{renewal}, 200) // about 16 KiB
	stream, err := client.Heartbeat(ctx)
	require.NoError(t, err)
	for i := range int64(200) {
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: i + 1, Queue: "q", Renewals: renewals}))
		out, err := stream.Recv()
		require.NoError(t, err)
		require.NotNil(t, out.GetResults()[0].GetRenewed())
	}
}
