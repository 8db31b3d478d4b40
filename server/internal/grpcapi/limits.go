package grpcapi

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/connlimit"
)

// countedResponse makes the codec encode msg into a buffer that counts toward the memory limits of
// package connlimit.
type countedResponse struct {
	msg    proto.Message
	stream *connlimit.Stream
}

// counted wraps a response in a countedResponse. If stream is nil, it returns the response
// unchanged.
func counted(stream *connlimit.Stream, response any) any {
	if msg, ok := response.(proto.Message); ok && stream != nil {
		return countedResponse{msg, stream}
	}
	return response
}

func (c requestCodec) Marshal(v any) (mem.BufferSlice, error) {
	r, ok := v.(countedResponse)
	if !ok {
		return c.CodecV2.Marshal(v)
	}

	buf := r.stream.Get(proto.Size(r.msg))
	if _, err := (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*buf)[:0], r.msg); err != nil {
		r.stream.Put(buf)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(buf, r.stream)}, nil
}

// countResponses counts a stream's responses toward the memory limits of package connlimit. It must
// be the outermost interceptor, so that the other interceptors do not see the countedResponse
// wrapper.
func countResponses(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return handler(srv, countingStream{ss, connlimit.FromContext(ss.Context())})
}

type countingStream struct {
	grpc.ServerStream
	limits *connlimit.Stream
}

func (s countingStream) SendMsg(m any) error { return s.ServerStream.SendMsg(counted(s.limits, m)) }

// refuseCompression returns an error if the RPC's requests are compressed. A few compressed
// kilobytes could expand to the maximum request size on every stream. The check must be explicit,
// because gRPC accepts gzip as soon as any package in the program imports its gzip compressor.
func refuseCompression(ctx context.Context) error {
	s, ok := grpc.ServerTransportStreamFromContext(ctx).(interface{ RecvCompress() string })
	if !ok || s.RecvCompress() == "" || s.RecvCompress() == encoding.Identity {
		return nil
	}
	return &api.Error{Reason: api.ReasonUnimplemented, Message: "grpc-encoding " + s.RecvCompress() + " is not supported; disable compression in the client"}
}

// limitedRegistrar registers the health and reflection services so that their requests and
// responses count toward the memory limits of package connlimit. A call to these services does not
// mark its connection as authenticated.
type limitedRegistrar struct {
	*grpc.Server
	shares *shares
}

func (r limitedRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	r.Server.RegisterService(wrapHandlers(desc, func(ctx context.Context) (context.Context, bool) { return ctx, true }, r.shares), impl)
}
