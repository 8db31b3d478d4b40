package scan

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/api"
)

// Oversized lists must be rejected before decoding. An empty item takes only two bytes on the wire,
// so a request within the size limit could otherwise exhaust the server's memory.
func TestScan_RejectsOversizedLists(t *testing.T) {
	empty := func(num protowire.Number, n int) []byte {
		return bytes.Repeat(protowire.AppendBytes(protowire.AppendTag(nil, num, protowire.BytesType), nil), n)
	}
	nested := func(num protowire.Number, inner []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, num, protowire.BytesType), inner)
	}
	packed := func(num protowire.Number, n int) []byte { return nested(num, make([]byte, n)) }
	item := nested(2, empty(5, 900)) // a BatchSettle item with a nested list

	for name, tc := range map[string]struct {
		msg   proto.Message
		data  []byte
		field string
	}{
		"items of a batch":      {&queueboxv1.BatchEnqueueRequest{}, empty(1, 1001), "requests"},
		"leases of a batch":     {&queueboxv1.BatchRenewRequest{}, empty(2, 1001), "items"},
		"leases of a stream":    {&queueboxv1.HeartbeatRequest{}, empty(4, 1001), "renewals"},
		"attributes":            {&queueboxv1.EnqueueRequest{}, empty(4, 65), "attributes"},
		"attributes of an item": {&queueboxv1.BatchEnqueueRequest{}, append(empty(1, 3), nested(1, empty(4, 65))...), "requests[3].attributes"},
		"packed numbers":        {&queueboxv1.ListMessagesRequest{}, nested(2, packed(1, 1001)), "filter.states"},
		"texts":                 {&queueboxv1.ListMessagesRequest{}, nested(2, empty(8, 1001)), "filter.message_ids"},
		"all lists together":    {&queueboxv1.BatchSettleRequest{}, bytes.Repeat(nested(1, nested(1, empty(5, 900))), 150), "(request)"},
		"repeated singular field": {
			&queueboxv1.BatchSettleRequest{}, nested(1, bytes.Repeat(nested(1, empty(5, 900)), 150)), "(request)",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var bad *api.Error
			require.ErrorAs(t, scanRequest(tc.data, tc.msg), &bad)
			require.Equal(t, api.ReasonInvalidArgument, bad.Reason)
			require.Equal(t, tc.field, bad.Field)
		})
	}
	for name, tc := range map[string]struct {
		desc proto.Message
		data []byte
	}{
		"maximum items":        {&queueboxv1.BatchEnqueueRequest{}, empty(1, 1000)},
		"maximum attributes":   {&queueboxv1.EnqueueRequest{}, empty(4, 64)},
		"two lists in an item": {&queueboxv1.BatchSettleRequest{}, nested(1, item)},
		"malformed input":      {&queueboxv1.EnqueueRequest{}, []byte{0xff}},
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, scanRequest(tc.data, tc.desc))
		})
	}
}

func scanRequest(data []byte, msg proto.Message) error {
	_, err := NewPlan(msg.ProtoReflect().Descriptor(), map[protoreflect.FullName]*Plan{}).Check(data)
	return err
}

func TestScan_SupportsManyRepeatedFields(t *testing.T) {
	msg := &descriptorpb.DescriptorProto{Name: new("Wide")}
	for n := int32(1); n <= 9; n++ {
		msg.Field = append(msg.Field, &descriptorpb.FieldDescriptorProto{
			Name: new(fmt.Sprint("list", n)), Number: new(n),
			Label: descriptorpb.FieldDescriptorProto_LABEL_REPEATED.Enum(), Type: descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum(),
		})
	}
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{Name: new("wide.proto"), MessageType: []*descriptorpb.DescriptorProto{msg}}, nil)
	require.NoError(t, err)
	item := protowire.AppendString(protowire.AppendTag(nil, 9, protowire.BytesType), "")
	_, err = NewPlan(file.Messages().Get(0), map[protoreflect.FullName]*Plan{}).Check(bytes.Repeat(item, 1001))
	require.ErrorContains(t, err, "list9: has more than 1000 items")
}
