package server

import (
	"encoding/base64"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// During an outage every RPC returns UNAVAILABLE with a retry delay. Leases survive the outage.
//
// Rules: D3
func TestErrors_DatabaseOutage(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	h.faults.Inject(faults.Any, faults.Fault{Refuse: true})
	id, token := m.GetMessage().GetMessageId(), m.GetClaimToken()
	// Queue "q" is cached, so a case with an uncached queue is needed to test a failing queue
	// lookup.
	for name, call := range map[string]func() error{
		"Enqueue": func() error {
			_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
			return err
		},
		"Enqueue into a new queue": func() error {
			_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "new"})
			return err
		},
		"Claim": func() error {
			_, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
			return err
		},
		"Renew": func() error {
			_, err := h.Renew(h.ctx(), &queueboxv1.RenewRequest{Queue: "q", MessageId: id, ClaimToken: token})
			return err
		},
		"Complete": func() error {
			_, err := h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: id, ClaimToken: token})
			return err
		},
		"BatchSettle": func() error {
			_, err := h.BatchSettle(h.ctx(), &queueboxv1.BatchSettleRequest{Items: []*queueboxv1.SettleItem{completeItem(m)}})
			return err
		},
		"GetQueue": func() error {
			_, err := h.GetQueue(h.ctx(), &queueboxv1.GetQueueRequest{Queue: "q"})
			return err
		},
		"ListMessages": func() error {
			_, err := h.ListMessages(h.ctx(), &queueboxv1.ListMessagesRequest{Queue: "q"})
			return err
		},
	} {
		d := requireReason(t, call(), codes.Unavailable, "STORAGE_UNAVAILABLE")
		require.Positive(t, d.retry, name)
		require.Empty(t, d.metadata["outcome"], name)
	}
	h.faults.Clear()
	_, err := h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: id, ClaimToken: token})
	require.NoError(t, err, "the lease is still valid")
}

// If a request commits but the database's acknowledgment is lost, a retry returns the result of the
// original request.
//
// Rules: D8
func TestErrors_OutcomeUnknown(t *testing.T) {
	h := serve(t)
	enqueue := &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), IdempotencyKey: "k"}
	h.enqueue("q", "creates the queue")
	h.claim()
	h.faults.Inject(faults.Enqueue, faults.Fault{DropResponse: true, Times: 1})
	_, err := h.Enqueue(h.ctx(), enqueue)
	require.Equal(t, "unknown", requireReason(t, err, codes.Unavailable, "STORAGE_UNAVAILABLE").metadata["outcome"])
	out, err := h.Enqueue(h.ctx(), enqueue)
	require.NoError(t, err)
	require.True(t, out.GetDuplicate())

	claim := &queueboxv1.ClaimRequest{Queue: "q", ClaimId: "6f1c3c7a-25c6-4a53-9a94-4a54be1c5ab9", WorkerId: "w"}
	h.faults.Inject(faults.Claim, faults.Fault{DropResponse: true, Times: 1})
	_, err = h.Claim(h.ctx(), claim)
	requireReason(t, err, codes.Unavailable, "STORAGE_UNAVAILABLE")
	got, err := h.Claim(h.ctx(), claim)
	require.NoError(t, err)
	require.True(t, got.GetReplayed())
	require.Len(t, got.GetMessages(), 1)
	require.EqualValues(t, 1, got.GetMessages()[0].GetMessage().GetAttempt())

	complete := completeItem(got.GetMessages()[0]).GetComplete()
	h.faults.Inject(faults.Settle, faults.Fault{DropResponse: true, Times: 1})
	_, err = h.Complete(h.ctx(), complete)
	requireReason(t, err, codes.Unavailable, "STORAGE_UNAVAILABLE")
	done, err := h.Complete(h.ctx(), complete)
	require.NoError(t, err)
	require.True(t, done.GetAlreadySettled())
}

func TestTransportErrors(t *testing.T) {
	h := serve(t)
	t.Run("unknown method", func(t *testing.T) {
		err := h.conn.Invoke(h.ctx(), "/queuebox.v1.WorkerService/Nap", &emptypb.Empty{}, &emptypb.Empty{})
		requireReason(t, err, codes.Unimplemented, "UNIMPLEMENTED")
	})
	t.Run("unknown service", func(t *testing.T) {
		err := h.conn.Invoke(h.ctx(), "/queuebox.v9.WorkerService/Claim", &emptypb.Empty{}, &emptypb.Empty{})
		requireReason(t, err, codes.Unimplemented, "UNIMPLEMENTED")
	})
	t.Run("malformed protobuf", func(t *testing.T) {
		err := h.conn.Invoke(h.ctx(), "/queuebox.v1.WorkerService/Claim", rawMessage{0x0a, 0xff}, &queueboxv1.ClaimResponse{}, grpc.ForceCodec(rawCodec{}))
		d := requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT")
		require.Equal(t, []string{"(request)"}, d.fields)
		require.Contains(t, h.scrape(), `grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Claim"`, "decoding errors are counted")
	})
	t.Run("invalid UTF-8 names its field", func(t *testing.T) {
		for field, raw := range map[string]rawMessage{
			"queue":      {0x0a, 0x02, 0xff, 0xfe},
			"attributes": {0x0a, 0x01, 'q', 0x22, 0x06, 0x0a, 0x01, 'k', 0x12, 0x01, 0xff},
		} {
			err := h.conn.Invoke(h.ctx(), "/queuebox.v1.ProducerService/Enqueue", raw, &queueboxv1.EnqueueResponse{}, grpc.ForceCodec(rawCodec{}))
			d := requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT")
			require.Equal(t, []string{field}, d.fields)
		}
		raw := rawMessage{0x0a, 0x06, 0x0a, 0x01, 'q', 0x1a, 0x01, 0xff} // requests[0].content_type
		err := h.conn.Invoke(h.ctx(), "/queuebox.v1.ProducerService/BatchEnqueue", raw, &queueboxv1.BatchEnqueueResponse{}, grpc.ForceCodec(rawCodec{}))
		require.Equal(t, []string{"requests[0].content_type"}, requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT").fields)
	})
	t.Run("E13 unknown field", func(t *testing.T) {
		raw := rawMessage{0x0a, 0x01, 'q', 0xa0, 0x06, 0x01} // field 100 = 1
		err := h.conn.Invoke(h.ctx(), "/queuebox.v1.ProducerService/Enqueue", raw, &queueboxv1.EnqueueResponse{}, grpc.ForceCodec(rawCodec{}))
		require.Equal(t, []string{"100"}, requireReason(t, err, codes.Unimplemented, "UNIMPLEMENTED").fields)

		stream, err := h.Heartbeat(h.ctx(), grpc.ForceCodec(rawCodec{}))
		require.NoError(t, err)
		require.NoError(t, stream.SendMsg(raw[3:]))
		requireReason(t, stream.RecvMsg(&queueboxv1.HeartbeatResponse{}), codes.Unimplemented, "UNIMPLEMENTED")
	})
	t.Run("malformed stream request", func(t *testing.T) {
		stream, err := h.Heartbeat(h.ctx(), grpc.ForceCodec(rawCodec{}))
		require.NoError(t, err)
		require.NoError(t, stream.SendMsg(rawMessage{0x12, 0x01, 0xff}))
		require.Equal(t, []string{"queue"}, requireReason(t, stream.RecvMsg(&queueboxv1.HeartbeatResponse{}), codes.InvalidArgument, "INVALID_ARGUMENT").fields)
	})
	t.Run("far too large", func(t *testing.T) {
		_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", Payload: make([]byte, 20<<20)})
		require.Equal(t, codes.ResourceExhausted, detailsOf(t, err).code, "gRPC rejects the request before the handler runs")
	})
}

// rawMessage holds protobuf wire bytes that rawCodec sends unchanged, so that tests can send
// malformed requests.
type rawMessage []byte

type rawCodec struct{}

func (rawCodec) Marshal(v any) ([]byte, error) { return v.(rawMessage), nil }

func (rawCodec) Unmarshal(data []byte, v any) error { return proto.Unmarshal(data, v.(proto.Message)) }

func (rawCodec) Name() string { return "proto" }

func completeItem(m *queueboxv1.ClaimedMessage) *queueboxv1.SettleItem {
	return &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: &queueboxv1.CompleteRequest{
		Queue: m.GetMessage().GetQueue(), MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(),
	}}}
}

func TestReasonTrailer(t *testing.T) {
	h := serve(t)
	var trailer metadata.MD
	_, err := h.GetQueue(h.ctx(), &queueboxv1.GetQueueRequest{Queue: "q"}, grpc.Trailer(&trailer))
	require.Error(t, err)
	require.Equal(t, []string{"QUEUE_NOT_FOUND"}, trailer.Get("queuebox-reason"))

	require.Error(t, h.dial().Invoke(h.ctx(), "/queuebox.v1.AdminService/Unknown", &emptypb.Empty{}, &emptypb.Empty{}, grpc.Trailer(&trailer)))
	require.Equal(t, []string{"UNIMPLEMENTED"}, trailer.Get("queuebox-reason"))

	stream, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{}))
	_, err = stream.Recv()
	require.Error(t, err)
	require.Equal(t, []string{"INVALID_ARGUMENT"}, stream.Trailer().Get("queuebox-reason"))
}

func TestError_DetailsFitInTheHeadersOfEveryClient(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	_, err := h.UpdateQueue(h.ctx(), &queueboxv1.UpdateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q"}, ResetSettings: make([]string, 30)})
	require.Greater(t, len(requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT").fields), 1)
	st := status.Convert(err)
	require.Less(t, base64.StdEncoding.EncodedLen(proto.Size(st.Proto()))+len(st.Message()), 7<<10)
}
