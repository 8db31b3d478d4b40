package grpcapi

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

func TestConvert_WireBytesBoundsEncodedSize(t *testing.T) {
	req := &queueboxv1.EnqueueRequest{Queue: "q", Payload: make([]byte, 1000), Attributes: map[string]string{"": "", "k": "v"}}
	m := storage.Message{
		Ref: storage.Ref{QueueID: 1<<31 - 1, Position: 1<<63 - 1}, Payload: req.GetPayload(), PayloadBytes: 1000, Attributes: req.GetAttributes(),
		LastError: string(make([]byte, 2000)), WorkerID: string(make([]byte, 255)), ReasonCode: string(make([]byte, 255)),
		Priority: -1, State: storage.StateProcessing, Attempt: 1 << 30, MaxAttempts: 1 << 30,
		CreateTime: time.Unix(1<<32, 999_999_999), ReadyTime: time.Unix(1<<32, 999_999_999), LeaseEnd: time.Unix(1<<32, 999_999_999),
	}
	full := &queueboxv1.ClaimedMessage{
		Message: toMessage("q", &m), ClaimToken: string(make([]byte, 33)), LeaseExpireTime: timestamppb.New(m.LeaseEnd), LeaseRemainingMs: 1 << 40,
	}

	// Enqueue through a real broker, which stores its size estimate in the message's WireBytes
	// field.
	b := replicatest.New(t)
	ms := []storage.NewMessage{fromEnqueue(req)}
	_, err := b.Enqueue(t.Context(), access.Caller{}, ms)
	require.NoError(t, err)
	require.LessOrEqual(t, int64(proto.Size(&queueboxv1.ClaimResponse{Messages: []*queueboxv1.ClaimedMessage{full}})), ms[0].WireBytes)
}

func TestConvert_ConversionsKeepInvalidValuesInvalid(t *testing.T) {
	require.Greater(t, fromMillis(1<<62), 100*365*24*time.Hour)
	require.Negative(t, fromMillis(math.MinInt64))
	require.NotEqual(t, storage.OrderingSkipDead, fromEnum[storage.OrderingMode](queueboxv1.OrderingMode(1<<16+1)))
	require.False(t, fromTime(timestamppb.New(time.Time{})).IsZero(), "an expire time in year 1 is still set")
}

// Changing these options would break generated code. buf.yaml explains why buf does not check them.
func TestConvert_ProtoFileOptions(t *testing.T) {
	require.Positive(t, protoregistry.GlobalFiles.NumFilesByPackage("queuebox.v1"))
	protoregistry.GlobalFiles.RangeFilesByPackage("queuebox.v1", func(file protoreflect.FileDescriptor) bool {
		options := protodesc.ToFileDescriptorProto(file).GetOptions()
		require.Equal(t, "dev.queuebox.v1", options.GetJavaPackage(), file.Path())
		require.True(t, options.GetJavaMultipleFiles(), file.Path())
		require.Equal(t, "QueueBox.V1", options.GetCsharpNamespace(), file.Path())
		return true
	})
}

// The names are the labels of queuebox_problem.
func TestConvert_CausesHaveTheNamesOfTheAPI(t *testing.T) {
	for number, name := range queueboxv1.QueueCause_name {
		require.Equal(t, name, "QUEUE_CAUSE_"+strings.ToUpper(api.QueueCause(number).String()))
	}
	require.Len(t, api.Causes(), len(queueboxv1.QueueCause_name)-1)
}
