package grpcapi

import (
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/connlimit"
	"github.com/queuebox/queuebox/server/internal/grpcapi/scan"
)

// decodeTarget receives a decoded request or its decoding error. If the codec returned the error,
// gRPC would report INTERNAL and bypass the interceptors. The handler returns the stored error
// instead, so that the metrics, logging and error-mapping interceptors see it.
type decodeTarget struct {
	msg  proto.Message
	err  error
	size int // bytes of the encoded request
	// reserve, if set, is called before decoding a request with more than freeItems list items.
	reserve func(items int) error
}

// requestCodec wraps the standard protobuf codec. It checks a request's list sizes before decoding
// it (see package scan) and stores errors in a decodeTarget instead of returning them.
type requestCodec struct {
	encoding.CodecV2
	// plans holds the field layout of every request type of the QueueBox services. It is read-only
	// after construction.
	plans map[protoreflect.FullName]*scan.Plan
	// recovered converts a panic to an error.
	recovered func(any) error
}

func newRequestCodec(recovered func(any) error) requestCodec {
	c := requestCodec{
		CodecV2:   encoding.GetCodecV2("proto"),
		plans:     map[protoreflect.FullName]*scan.Plan{},
		recovered: recovered,
	}
	for _, service := range services() {
		for i := range service.Methods().Len() {
			scan.NewPlan(service.Methods().Get(i).Input(), c.plans)
		}
	}
	return c
}

func (c requestCodec) Unmarshal(data mem.BufferSlice, v any) error {
	f, ok := v.(*decodeTarget)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}

	defer func() {
		if p := recover(); p != nil { // a unary request is decoded outside the recovery interceptor
			f.err = c.recovered(p)
		}
	}()
	f.size = data.Len()
	f.err = c.decode(data, f.msg, f.reserve)
	return nil
}

func (c requestCodec) decode(data mem.BufferSlice, msg proto.Message, reserve func(items int) error) error {
	layout := c.plans[msg.ProtoReflect().Descriptor().FullName()]
	if layout == nil { // a health or reflection request
		if data.Len() > maxHeaderBytes || c.CodecV2.Unmarshal(data, msg) != nil {
			return invalidField("(request)", "is malformed or larger than %d bytes", maxHeaderBytes)
		}
		return nil
	}

	// This copies only if the request spans several buffers.
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	raw := buf.ReadOnlyData()
	s, err := layout.Check(raw)
	if err != nil {
		return err
	}

	if s.Items > freeItems && reserve != nil {
		if err := reserve(s.Items); err != nil {
			return err
		}
	}

	// Unmarshal copies the bytes it keeps, so buf can be freed.
	if err := proto.Unmarshal(raw, msg); err != nil {
		return undecodable(raw, msg)
	}
	if s.Suspect {
		return unknownFields(msg)
	}
	return nil
}

// admitFunc authenticates an RPC and reports whether its request may be read. An interceptor cannot
// do this, because gRPC reads a unary request before it runs the interceptors. If the result is
// false, the interceptors run with an empty request, and the authentication interceptor returns the
// error.
type admitFunc func(context.Context) (context.Context, bool)

// wrapHandlers returns a copy of desc whose handlers decode requests into a decodeTarget. The
// handlers also call admit to authenticate the RPC, and report their memory use to package
// connlimit.
func wrapHandlers(desc *grpc.ServiceDesc, admit admitFunc, shared *shares) *grpc.ServiceDesc {
	out := *desc
	out.Methods = make([]grpc.MethodDesc, len(desc.Methods))
	for i, m := range desc.Methods {
		out.Methods[i] = grpc.MethodDesc{MethodName: m.MethodName, Handler: decodeUnary(m.MethodName, m.Handler, admit, shared)}
	}

	out.Streams = make([]grpc.StreamDesc, len(desc.Streams))
	for i, s := range desc.Streams {
		out.Streams[i] = s
		out.Streams[i].Handler = func(srv any, stream grpc.ServerStream) error {
			if err := refuseCompression(stream.Context()); err != nil {
				return err
			}
			// The interceptors have already authenticated the stream. Call admit only so that it
			// can mark the connection as authenticated.
			admit(stream.Context())
			return s.Handler(srv, decodingStream{stream, connlimit.FromContext(stream.Context())})
		}
	}
	return &out
}

func decodeUnary(rpc string, next grpc.MethodHandler, admit admitFunc, shared *shares) grpc.MethodHandler {
	return func(srv any, ctx context.Context, dec func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		ctx, admitted := admit(ctx)

		var releaseItems func()
		f := decodeTarget{reserve: func(items int) (err error) {
			releaseItems, err = shared.Items.Acquire(ctx, principalOf(ctx), rpc, int64(items))
			return err
		}}
		defer func() {
			if releaseItems != nil {
				releaseItems()
			}
		}()

		limits := connlimit.FromContext(ctx)
		decode := func(v any) error {
			f.msg = v.(proto.Message)
			if f.err = refuseCompression(ctx); f.err != nil {
				return nil // the authentication interceptor or the handler below fails the RPC
			}
			if !admitted {
				return nil // the authentication interceptor fails the RPC
			}

			precheck := func() error { return shared.policy.Precheck(ctx, principalOf(ctx), rpc, budgetOf(rpc)) }
			if f.err = limits.BeginUnary(ctx, precheck); f.err != nil {
				return nil // the handler below fails the RPC
			}
			defer limits.EndUnary()

			if err := dec(&f); err != nil {
				return err
			}
			limits.Decoded(f.size)
			return nil
		}

		resp, err := next(srv, ctx, decode, func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			if f.err != nil {
				handler = func(context.Context, any) (any, error) { return nil, f.err }
			}
			if intercept == nil {
				return handler(ctx, req)
			}
			return intercept(ctx, req, info, handler)
		})
		return counted(limits, resp), err
	}
}

type decodingStream struct {
	grpc.ServerStream
	limits *connlimit.Stream
}

func (s decodingStream) RecvMsg(m any) error {
	f := decodeTarget{msg: m.(proto.Message)}
	if err := s.ServerStream.RecvMsg(&f); err != nil {
		return err
	}
	s.limits.Decoded(f.size)
	return f.err
}

// undecodable returns the error for a request that protobuf rejected, naming the field if possible.
func undecodable(data []byte, msg proto.Message) error {
	desc := msg.ProtoReflect().Descriptor()
	if field := invalidText(data, desc); field != "" {
		return invalidField(field, "is not valid UTF-8")
	}
	return invalidField("(request)", "is not a valid %s; generate the client from the proto files of this server version", desc.FullName())
}

// invalidText returns the path of the first string field that is not valid UTF-8, or "".
func invalidText(data []byte, desc protoreflect.MessageDescriptor) string {
	seen := map[protowire.Number]int{}
	for len(data) > 0 {
		num, typ, n := protowire.ConsumeTag(data)
		if n < 0 {
			return ""
		}
		data = data[n:]

		if typ != protowire.BytesType {
			n = protowire.ConsumeFieldValue(num, typ, data)
			if n < 0 {
				return ""
			}
			data = data[n:]
			continue
		}

		value, n := protowire.ConsumeBytes(data)
		if n < 0 {
			return ""
		}
		data = data[n:]

		fd := desc.Fields().ByNumber(num)
		if fd == nil {
			continue
		}
		name := string(fd.Name())
		if fd.IsList() {
			name = fmt.Sprintf("%s[%d]", name, seen[num])
			seen[num]++
		}

		switch fd.Kind() { //nolint:exhaustive // other kinds contain no strings
		case protoreflect.StringKind:
			if !utf8.Valid(value) {
				return name
			}
		case protoreflect.MessageKind:
			inner := invalidText(value, fd.Message())
			switch {
			case inner == "":
			case fd.IsMap():
				return name
			default:
				return name + "." + inner
			}
		}
	}
	return ""
}

// unknownFields returns an error if msg has a field that this server does not know. Such a field
// comes from a newer API version, and ignoring it would silently drop what the client asked for
// (E13).
func unknownFields(msg proto.Message) error {
	var err error
	walkUnknown(msg.ProtoReflect(), "", func(path string, num protowire.Number) {
		if err == nil {
			err = api.InvalidField(api.ReasonUnimplemented, fmt.Sprintf("%s%d", path, num),
				"is not a field that this server version supports; leave it unset or upgrade the server")
		}
	})
	return err
}

// wellKnown reports whether desc is a protobuf well-known type, in which unknown fields are
// allowed.
func wellKnown(desc protoreflect.MessageDescriptor) bool {
	return strings.HasPrefix(string(desc.FullName()), "google.protobuf.")
}

func walkUnknown(m protoreflect.Message, path string, found func(path string, num protowire.Number)) {
	if unknown := m.GetUnknown(); len(unknown) > 0 {
		if num, _, n := protowire.ConsumeTag(unknown); n > 0 {
			found(path, num)
		}
	}

	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		fd := fields.Get(i)
		if fd.Kind() != protoreflect.MessageKind || !m.Has(fd) {
			continue
		}
		if fd.IsMap() && fd.MapValue().Message() == nil {
			continue
		}
		if wellKnown(fd.Message()) {
			continue
		}

		if fd.IsMap() {
			m.Get(fd).Map().Range(func(_ protoreflect.MapKey, value protoreflect.Value) bool {
				walkUnknown(value.Message(), path+string(fd.Name())+".", found)
				return true
			})
			continue
		}
		if !fd.IsList() {
			walkUnknown(m.Get(fd).Message(), path+string(fd.Name())+".", found)
			continue
		}
		list := m.Get(fd).List()
		for j := range list.Len() {
			walkUnknown(list.Get(j).Message(), fmt.Sprintf("%s%s[%d].", path, fd.Name(), j), found)
		}
	}
}
