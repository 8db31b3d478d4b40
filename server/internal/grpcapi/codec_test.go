package grpcapi

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi/scan"
)

// slowDecode is a simple, reflection-based reference implementation of requestCodec.decode.
func slowDecode(data []byte, msg proto.Message) error {
	if err := slowScan(data, msg.ProtoReflect().Descriptor()); err != nil {
		return err
	}
	if err := proto.Unmarshal(data, msg); err != nil {
		return undecodable(data, msg)
	}
	return unknownFields(msg)
}

// decodable returns requests that cover lists, nested lists, maps, oneofs and packed numbers.
func decodable() []proto.Message {
	enqueue := func() *queueboxv1.EnqueueRequest {
		return &queueboxv1.EnqueueRequest{
			Queue: "q", Payload: []byte("body"), Attributes: map[string]string{"a": "b", "c": ""}, DelayMs: 7, Priority: -3,
			ExpireTime: &timestamppb.Timestamp{Seconds: 12, Nanos: 5}, OrderingKey: "k",
		}
	}
	complete := &queueboxv1.CompleteRequest{
		Queue: "q", MessageId: "m", ClaimToken: "t", Result: []byte{1}, FollowUps: []*queueboxv1.EnqueueRequest{enqueue(), enqueue()},
	}
	return []proto.Message{
		enqueue(), complete,
		&queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{enqueue(), {}, enqueue()}},
		&queueboxv1.BatchSettleRequest{Items: []*queueboxv1.SettleItem{
			{Action: &queueboxv1.SettleItem_Complete{Complete: complete}},
			{Action: &queueboxv1.SettleItem_Retry{Retry: &queueboxv1.RetryRequest{Queue: "q", DelayMs: proto.Int64(0), Error: "e"}}},
			{},
		}},
		&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []*queueboxv1.RenewItem{{MessageId: "m", LeaseMs: 1}}},
		&queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 3, WaitMs: 9},
		&queueboxv1.CancelRequest{Queue: "q", Target: &queueboxv1.CancelRequest_MessageId{MessageId: "m"}},
		&queueboxv1.ListMessagesRequest{Queue: "q", Filter: &queueboxv1.MessageFilter{
			States: []queueboxv1.MessageState{1, 2, 300}, MessageIds: []string{"m"},
		}},
	}
}

// requireSameResult checks that the codec and the reference implementation agree on data.
func requireSameResult(t *testing.T, codec requestCodec, data []byte, msg proto.Message) error {
	t.Helper()
	fast, slow := msg.ProtoReflect().New().Interface(), msg.ProtoReflect().New().Interface()
	want := slowDecode(data, slow)
	got := codec.decode(mem.BufferSlice{mem.SliceBuffer(data)}, fast, nil)
	if want == nil {
		require.NoError(t, got)
		require.True(t, proto.Equal(slow, fast))
		return nil
	}
	require.EqualError(t, got, want.Error())
	return got
}

func FuzzE13ScanMatchesReference(f *testing.F) {
	for i, msg := range decodable() {
		data, err := proto.Marshal(msg)
		require.NoError(f, err)
		f.Add(uint8(i), data)
		f.Add(uint8(i+1), data)
		f.Add(uint8(i), protowire.AppendVarint(protowire.AppendTag(data, 99, protowire.VarintType), 1))
	}
	codec := newRequestCodec(api.FromPanic)
	types := decodable()
	f.Fuzz(func(t *testing.T, which uint8, data []byte) {
		_ = requireSameResult(t, codec, data, types[int(which)%len(types)])
	})
}

// The test inserts unknown and mistyped fields into every nested message, and then corrupts and
// truncates the requests at random.
//
// Rules: E13
func TestCodec_UnknownFieldsAreDetectedAtAnyDepth(t *testing.T) {
	codec := newRequestCodec(api.FromPanic)
	suspect := map[string][]byte{
		"unknown varint field":            protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1),
		"unknown string field":            protowire.AppendString(protowire.AppendTag(nil, 1000, protowire.BytesType), "x"),
		"a group":                         protowire.AppendTag(protowire.AppendTag(nil, 77, protowire.StartGroupType), 77, protowire.EndGroupType),
		"known field with the wrong type": protowire.AppendFixed64(protowire.AppendTag(nil, 1, protowire.Fixed64Type), 1),
	}
	for _, msg := range decodable() {
		for name, extra := range suspect {
			locations := 0
			everyMessage(msg.ProtoReflect(), func(m protoreflect.Message) {
				if wellKnown(m.Descriptor()) {
					return
				}
				locations++
				before := m.GetUnknown()
				m.SetUnknown(extra)
				data, err := proto.Marshal(msg)
				m.SetUnknown(before)
				require.NoError(t, err)
				err = requireSameResult(t, codec, data, msg)
				require.Error(t, err, "%s in %s of %T", name, m.Descriptor().FullName(), msg)
			})
			require.NotZero(t, locations)
		}
		data, err := proto.Marshal(msg)
		require.NoError(t, err)
		require.NoError(t, requireSameResult(t, codec, data, msg))
		random := rand.New(rand.NewPCG(1, 2))
		for range 2000 {
			broken := append([]byte(nil), data...)
			for range 1 + random.IntN(3) {
				broken[random.IntN(len(broken))] = byte(random.Uint32())
			}
			_ = requireSameResult(t, codec, broken[:random.IntN(len(broken)+1)], msg)
		}
	}
}

// Naming an unknown field visits every known one, so each kind of field in the API must be handled.
//
// Rules: E13
func TestCodec_UnknownFieldIsNamedInEveryRequestType(t *testing.T) {
	codec := newRequestCodec(api.FromPanic)
	for _, service := range services() {
		for i := range service.Methods().Len() {
			request := dynamicpb.NewMessage(service.Methods().Get(i).Input())
			populate(request)
			data, err := proto.Marshal(request)
			require.NoError(t, err)
			data = protowire.AppendVarint(protowire.AppendTag(data, 999, protowire.VarintType), 1)

			err = codec.decode(mem.BufferSlice{mem.SliceBuffer(data)}, request.New().Interface(), nil)
			require.ErrorContains(t, err, "999", request.Descriptor().Name())
		}
	}
}

// populate sets every nested message of m, and gives each list and map one entry.
func populate(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch fd := fields.Get(i); {
		case fd.IsMap():
			entries := m.Mutable(fd).Map()
			value := entries.NewValue()
			if fd.MapValue().Message() != nil {
				populate(value.Message())
			}
			entries.Set(fd.MapKey().Default().MapKey(), value)
		case fd.IsList():
			items := m.Mutable(fd).List()
			item := items.NewElement()
			if fd.Message() != nil {
				populate(item.Message())
			}
			items.Append(item)
		case fd.Message() != nil && !wellKnown(fd.Message()):
			populate(m.Mutable(fd).Message())
		}
	}
}

func TestCodec_PanicWhileDecodingFailsOnlyTheRequest(t *testing.T) {
	message := &queueboxv1.EnqueueRequest{Attributes: map[string]string{"a": "1", "b": "2"}}
	data, err := proto.Marshal(&queueboxv1.BatchEnqueueRequest{
		Requests: slices.Repeat([]*queueboxv1.EnqueueRequest{message}, api.MaxBatchItems), // above freeItems
	})
	require.NoError(t, err)
	target := decodeTarget{
		msg:     &queueboxv1.BatchEnqueueRequest{},
		reserve: func(int) error { panic("a defect") },
	}

	require.NoError(t, newRequestCodec(api.FromPanic).Unmarshal(mem.BufferSlice{mem.SliceBuffer(data)}, &target))
	var recovered *api.PanicError
	require.ErrorAs(t, target.err, &recovered)
}

func TestCodec_ScanDoesNotAllocate(t *testing.T) {
	plans := newRequestCodec(api.FromPanic).plans
	for _, msg := range decodable() {
		data, err := proto.Marshal(msg)
		require.NoError(t, err)
		desc := msg.ProtoReflect().Descriptor()
		require.Zero(t, testing.AllocsPerRun(10, func() {
			if s, err := plans[desc.FullName()].Check(data); s.Suspect || err != nil {
				t.Error("the scan flagged a valid request")
			}
		}), "%T", msg)
	}
}

func everyMessage(m protoreflect.Message, f func(protoreflect.Message)) {
	f(m)
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case fd.Kind() != protoreflect.MessageKind || fd.IsMap():
		case fd.IsList():
			for i := range v.List().Len() {
				everyMessage(v.List().Get(i).Message(), f)
			}
		default:
			everyMessage(v.Message(), f)
		}
		return true
	})
}

// slowCounter counts list items by reflection. It is the reference implementation of package scan.
type slowCounter struct {
	total int
	field string // the first list that is too long
	limit int
}

// slowScan returns an error if a list is too long. It ignores malformed input.
func slowScan(data []byte, desc protoreflect.MessageDescriptor) error {
	var t slowCounter
	t.message(data, desc, "")
	switch {
	case t.field != "":
		return invalidField(t.field, "has more than %d items; at most %d are allowed", t.limit, t.limit)
	case t.total > scan.MaxElements:
		return invalidField("(request)", "has more than %d items in total; split it into smaller requests", scan.MaxElements)
	}
	return nil
}

// message counts the list items of one message and reports whether to continue.
func (t *slowCounter) message(data []byte, desc protoreflect.MessageDescriptor, path string) bool {
	seen := map[protowire.Number]int{}
	for len(data) > 0 {
		num, typ, n := protowire.ConsumeTag(data)
		if n < 0 {
			return false
		}
		data = data[n:]
		n = protowire.ConsumeFieldValue(num, typ, data)
		if n < 0 {
			return false
		}
		value := data[:n]
		data = data[n:]
		fd := desc.Fields().ByNumber(num)
		if fd == nil {
			continue
		}
		name := path + string(fd.Name())
		if fd.Cardinality() == protoreflect.Repeated {
			limit := api.MaxBatchItems
			if fd.IsMap() {
				limit = api.MaxAttributes
			}
			more := slowEntries(fd, typ, value)
			seen[num] += more
			t.total += more
			if seen[num] > limit {
				t.field, t.limit = name, limit
				return false
			}
			if t.total > scan.MaxElements {
				return false
			}
			name = fmt.Sprintf("%s[%d]", name, seen[num]-1)
		}
		if fd.Kind() != protoreflect.MessageKind || fd.IsMap() || typ != protowire.BytesType {
			continue
		}
		inner, n := protowire.ConsumeBytes(value)
		if n < 0 || !t.message(inner, fd.Message(), name+".") {
			return false
		}
	}
	return true
}

// slowEntries returns the number of list items in one encoded value, which may be packed.
func slowEntries(fd protoreflect.FieldDescriptor, typ protowire.Type, value []byte) int {
	if !fd.IsPacked() || typ != protowire.BytesType {
		return 1
	}
	packed, n := protowire.ConsumeBytes(value)
	if n < 0 {
		return 1
	}
	count := 0
	for _, b := range packed {
		if b < 0x80 {
			count++ // the last byte of a varint
		}
	}
	return count
}
